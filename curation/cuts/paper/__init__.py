"""The detector `paper`: passes at 1, 2 and 4 fps with thresholds, as in the Stable Video Diffusion paper."""
