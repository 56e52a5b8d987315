"""A snapshot: the scores of all clips, read part by part, and queries whose answers add up."""
