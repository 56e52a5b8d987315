"""Aesthetic scores from embeddings."""
