"""A job among the nodes and the other jobs of a cluster."""
