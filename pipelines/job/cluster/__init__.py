"""A job among the nodes and the other jobs of a cluster."""

from curation.moved import former

__getattr__ = former(__name__, "curation.cluster.connection")
