"""The open datasets of a process, and lists and tables of their clips."""
