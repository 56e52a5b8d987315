"""What else is done with a run file: write, check, preview and measure it, precompute latents, export a checkpoint."""
