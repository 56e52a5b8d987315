"""Videos, captions and photos that are sent to a job."""
