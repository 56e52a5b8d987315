"""A decision's statistics as a page."""

from curation.moved import former

__getattr__ = former(__name__, "pipelines.report.page")
