"""Which clips a stage reads, and precomputed latents."""
