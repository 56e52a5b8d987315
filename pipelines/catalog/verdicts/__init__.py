"""Rules become thresholds, and thresholds become a verdict on each clip."""
