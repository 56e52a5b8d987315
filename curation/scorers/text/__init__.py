"""Text area and watermarks."""
