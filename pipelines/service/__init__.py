"""`clipmill serve`: many jobs on a Ray cluster, over HTTP, with the dashboard.

`app.py` puts the folders together, and `client.py` is what the command line says to it.
The service has no database: a job is its dataset directory and what Ray says of it.
"""
