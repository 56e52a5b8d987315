description: >-
  Clips that are fit to train on. Bars, logos and subtitles are cropped away and repeated frames removed; what cannot be
  repaired is dropped. All thresholds are absolute, so good footage loses nothing.
# Chosen on the tuning part of tests/benchmarks/clean.py.
crop: auto
rules:
  continuity: {min: 0.7}
  black: {max: 0.1}
  exposure: {min: 0.2}
  graphics: {max: 0.4}
  split_screen: {max: 0.8}
  slideshow: {max: 0.5}
  sharpness: {min: 0.28}
  shake: {max: 0.7}
  true_fps: {min: 9.9}
  copies: {keep: best}
on_error: drop
