"""Which sources a job names, and which of them are still to do."""
