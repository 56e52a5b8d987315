"""The files of a training run that the trainer writes and the dashboard reads, which needs no torch for them."""
