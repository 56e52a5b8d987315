"""Rules, presets and gates: the verdict on one clip."""
