"""Training of the network behind the `camera` label, on camera moves composed over real footage."""
