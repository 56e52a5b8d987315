"""The page of a training run. It reads the run's files, and imports nothing of the trainer."""

from pipelines.dashboard.run._charts import latest_losses as latest_losses
from pipelines.dashboard.run._differences import differing_settings as differing_settings
from pipelines.dashboard.run._saved import kept_steps as kept_steps
from pipelines.dashboard.run._status import read_status as read_status
