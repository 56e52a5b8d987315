"""Parsers of compressed video: what packets say about their frames, without decoding them."""
