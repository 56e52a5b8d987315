description: >-
  Stable Video Diffusion, appendix E.2.2: motion -25 %, aesthetics -25 %, text-video similarity -50 %, text area -25 %.
  The rules and the crop of the job's own decision apply too.
rules:
  motion.coarse: {drop_lowest: 25%}
  aesthetic: {drop_lowest: 25%, frames: mean}
  similarity: {drop_lowest: 50%, frames: mean}
  text_area: {drop_highest: 25%, frames: any}
on_error: drop
