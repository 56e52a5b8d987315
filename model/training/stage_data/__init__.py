"""Which clips a stage reads, and precomputed latents."""

from curation.moved import former

__getattr__ = former(__name__, "model.training.stage_data.samples")
