"""Finding and selecting clips: by columns, words, images and the examples of concepts."""
