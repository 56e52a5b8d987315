"""Disks and object stores: atomic files, locks, leases and caches."""
