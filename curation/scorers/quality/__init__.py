"""Image quality that needs no model."""
