"""The pages that follow a job: Live and Errors."""
