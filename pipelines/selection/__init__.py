"""`Clips`: a dataset's clips, selected by rules, conditions and searches, with the methods that edit them."""
