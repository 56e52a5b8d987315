"""Motion from a flow network."""
