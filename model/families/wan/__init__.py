"""Wan 2.1 and 2.2, for text-to-video. All networks and the sampler are diffusers'. Start at family.py."""
