description: >-
  The best clips, for stage III of Stable Video Diffusion: those of `clean` that are large, sharp and in motion, and about which
  no score leaves a doubt. It needs only the scores of a default job. The rules of the job's own decision apply too.
# Chosen on the tuning part of tests/benchmarks/clean_clips/tiers.py.
extends: clean
overlays: drop
rules:
  short_side: {min: 480}
  sharpness: {min: 0.35}
  motion.coarse: {min: 0.05}
  motion.subject: {min: 0.5}  # a pan or zoom over a still scene is no real motion
  continuity: {min: 0.9}
  end_change: {max: 2, on_error: keep}
  overlay_left: {max: 0.4}
  crop_loss: {max: 0.25}
  crop_subject: {min: 0.95}
  exposure: {min: 0.4}
  block_damage: {max: 0.1}
  shake: {max: 0.7}
  stutter: {max: 0.02}
  title_card: {max: 0.5}
  screen_recording: {max: 0.5}
  graphics: {max: 0.5}
  slideshow: {max: 0.5}
  # Where the dataset has them. The scales of the last two depend on the model, so they are percentages of what `clean` keeps.
  lettering: {max: 0.5}
  composed: {max: 0.75}
  motion.flow: {min: 0.05}
  aesthetic: {drop_lowest: 25%, frames: mean}
  similarity: {drop_lowest: 25%, frames: mean}
on_error: drop
