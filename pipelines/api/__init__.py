"""What the `clipmill` package offers."""
