"""The stored files of a dataset: media, lookups, samples, locks and its id."""
