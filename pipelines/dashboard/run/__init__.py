"""The page of a training run. It reads the run's files, and imports nothing of the trainer."""
