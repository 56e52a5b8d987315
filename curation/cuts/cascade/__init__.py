"""The detector `cascade`, the default: two small networks, trained by `curation.cuts.learning`."""
