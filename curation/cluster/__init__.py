"""What jobs and training runs share of Ray: the way to it, its nodes, and the record of their health.

Nothing else in `curation` imports this package or Ray.
"""
