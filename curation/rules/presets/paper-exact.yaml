description: >-
  As `paper`, without the rules and the crop of the job's own decision.
rules:
  motion.coarse: {drop_lowest: 25%}
  aesthetic: {drop_lowest: 25%, frames: mean}
  similarity: {drop_lowest: 50%, frames: mean}
  text_area: {drop_highest: 25%, frames: any}
on_error: drop
