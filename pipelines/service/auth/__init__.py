"""Who is let in, and who may change what."""
