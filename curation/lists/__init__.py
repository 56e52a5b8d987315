"""The files that people write to name videos: CSV, workbooks, and the times and numbers in their cells."""
