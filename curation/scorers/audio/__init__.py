"""Loudness, silence and clipping of a clip's audio."""
