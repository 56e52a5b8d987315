"""The detector `cascade`, the default: two small networks, trained by `tests.networks.cuts`."""
