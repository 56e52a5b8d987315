"""Clipmill's version. The package's metadata is read from here, so a checkout on a node's path knows it too."""

__version__ = "0.13.0"
