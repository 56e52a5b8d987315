"""The page of a dataset's WebDataset shards: its exports, their versions and who holds them."""
