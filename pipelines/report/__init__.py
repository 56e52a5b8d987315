"""A decision's statistics as a page."""
