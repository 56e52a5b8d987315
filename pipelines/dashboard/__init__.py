"""The dashboard: a folder for each page, and what they share in common/.

`server.py` puts them together; `clipmill dashboard` runs it, and a service mounts it.
"""
