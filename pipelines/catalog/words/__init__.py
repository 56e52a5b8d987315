"""Clips, numbers and reasons as people read them."""
