"""WebDataset shards: samples, their layout, their media and the dataset card."""
