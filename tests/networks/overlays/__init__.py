"""Training of the overlay network, on real footage with labelled and with composed overlays. See train.py."""
