"""What a run tells about itself: metrics, validation and previews."""
