"""Damage from enlarging, compressing and converting a video."""
