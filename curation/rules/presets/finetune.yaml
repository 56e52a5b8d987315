description: >-
  Stage III of Stable Video Diffusion: a small set of the best clips, with motion, a steady camera, good looks, high resolution
  and captions that match. The paper gives no thresholds for it; these are at least as strict as those of `paper`.
  The rules and the crop of the job's own decision apply too.
rules:
  motion.coarse: {drop_lowest: 25%}
  motion.flow: {drop_lowest: 35%}
  shake: {drop_highest: 25%}
  aesthetic: {drop_lowest: 50%, frames: mean}
  niqe: {drop_highest: 25%, frames: mean}
  short_side: {drop_lowest: 25%}
  similarity: {drop_lowest: 50%, frames: mean}
  text_area: {drop_highest: 25%, frames: any}
  # A panned still image has motion and a steady camera, and in a small set a copy weighs twice.
  slideshow: {max: 0.5}
  copies: {keep: best}
on_error: drop
