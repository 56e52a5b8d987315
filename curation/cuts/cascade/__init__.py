"""The detector `cascade`, the default: two small networks, trained by `curation.cuts.learning`."""

from curation.moved import former

__getattr__ = former(__name__, "curation._released.threshold_cascade")
