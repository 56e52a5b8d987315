"""A file for each trainer that the export writes for."""
