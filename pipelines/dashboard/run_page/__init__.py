"""The page of a training run. It reads the run's files, and imports nothing of the trainer."""

from pipelines.dashboard.run_page._status import read_status as read_status
