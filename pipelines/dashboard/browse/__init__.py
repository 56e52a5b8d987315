"""The page Browse with its editor, Review, Marks, and a clip's own page."""
