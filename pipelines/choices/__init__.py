"""Making manual choices, and letting them follow the footage when a video's clips change."""
