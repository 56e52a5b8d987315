"""Changes to finished datasets: merge, remove, prune, join columns and define concepts."""
