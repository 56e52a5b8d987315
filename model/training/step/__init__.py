"""One update of the weights: encoding, sharding, gradients, optimizers and averages."""
