"""Where the weights of the models come from: packages, the hub, a folder."""
