"""The queue of jobs and runs: their records, their attempts on Ray, and their routes."""
