description: >-
  As `paper`, with the other text rule that the paper states (appendix C): no more than 7 % of a frame is text.
rules:
  motion.coarse: {drop_lowest: 25%}
  aesthetic: {drop_lowest: 25%, frames: mean}
  similarity: {drop_lowest: 50%, frames: mean}
  text_area: {max: 0.07, frames: any}
on_error: drop
