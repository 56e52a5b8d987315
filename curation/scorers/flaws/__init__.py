"""Black and frozen frames."""
