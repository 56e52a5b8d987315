description: >-
  Clips that are fit to train on. Bars, overlays, flawed ends and repeated frames are removed; what cannot be repaired is dropped.
  Thresholds are absolute, so no fixed fraction is dropped, but the scores make mistakes and some good clips are lost.
# Chosen on the tuning part of tests/benchmarks/clean_clips/clean.py and time_flaws.py.
crop: auto
rules:
  continuity: {min: 0.7}
  end_change: {max: 2.5, on_error: keep}
  black: {max: 0.1}
  exposure: {min: 0.24}
  overlay_left: {max: 0.6}
  text_area: {max: 0.2}
  title_card: {max: 0.7}
  screen_recording: {max: 0.8}
  graphics: {max: 0.92}
  inset: {max: 0.8}
  split_screen: {max: 0.85}
  slideshow: {max: 0.6}
  lettering: {max: 0.8}
  composed: {max: 0.9}
  sideways: {max: 0.98}
  motion.coarse: {min: 0.01}
  sharpness: {min: 0.22}
  block_damage: {max: 0.85}
  shake: {max: 1.0}
  stutter: {max: 0.1}
  true_fps: {min: 4.4}
  replayed: {max: 0}
  flicker: {max: 0.3}
  scan: {not_in: [interlaced], on_error: keep}
  copies: {keep: best}
on_error: drop
