"""Stable Video Diffusion: the video UNet, EDM's loss, and the four tasks. Start at family.py."""
