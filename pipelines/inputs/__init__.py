"""Which sources a job names, and which of them are still to do."""

from curation.moved import former

__getattr__ = former(__name__, "pipelines.inputs.sources")
