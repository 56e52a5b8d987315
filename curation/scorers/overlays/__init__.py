"""Bars and overlays, and the rectangle without them."""
