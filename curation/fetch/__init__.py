"""Get a video's bytes: downloads, archives, web pages, and the input policy."""
