"""Join partitions or unrelated datasets into one: what `clipmill merge` runs."""
