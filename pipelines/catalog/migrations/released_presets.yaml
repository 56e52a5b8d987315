# Presets as the releases up to 0.11 had them, oldest first. Later datasets store their own, so this file is complete.
clean:
  "0.3":
    crop: auto
    rules:
      continuity: {min: 0.85}
      black: {max: 0.1}
      exposure: {min: 0.2}
      graphics: {max: 0.4}
      split_screen: {max: 0.8}
      slideshow: {max: 0.5}
      sharpness: {min: 0.28}
      shake: {max: 0.7}
      true_fps: {min: 10}
    on_error: drop
  "0.4":
    crop: auto
    rules:
      continuity: {min: 0.7}
      black: {max: 0.1}
      exposure: {min: 0.2}
      overlay_left: {max: 0.6}
      text_area: {max: 0.15}
      title_card: {max: 0.7}
      screen_recording: {max: 0.8}
      graphics: {max: 0.85}
      inset: {max: 0.8}
      split_screen: {max: 0.85}
      animated_still: {max: 0.9}
      slideshow: {max: 0.5}
      sharpness: {min: 0.28}
      shake: {max: 0.7}
      stutter: {max: 0.08}
      true_fps: {min: 7.9}
      scan: {not_in: [interlaced], on_error: keep}
      copies: {keep: best}
    on_error: drop
  "0.5":
    crop: auto
    rules:
      continuity: {min: 0.7}
      black: {max: 0.1}
      exposure: {min: 0.25}
      overlay_left: {max: 0.6}
      text_area: {max: 0.15}
      title_card: {max: 0.7}
      screen_recording: {max: 0.8}
      graphics: {max: 0.85}
      inset: {max: 0.8}
      split_screen: {max: 0.85}
      animated_still: {max: 0.9}
      slideshow: {max: 0.5}
      sharpness: {min: 0.22}
      shake: {max: 0.7}
      stutter: {max: 0.08}
      true_fps: {min: 7.9}
      scan: {not_in: [interlaced], on_error: keep}
      copies: {keep: best}
    on_error: drop
  "0.6":
    crop: auto
    rules:
      continuity: {min: 0.7}
      black: {max: 0.1}
      exposure: {min: 0.18}
      overlay_left: {max: 0.6}
      text_area: {max: 0.2}
      title_card: {max: 0.7}
      screen_recording: {max: 0.8}
      graphics: {max: 0.85}
      inset: {max: 0.8}
      split_screen: {max: 0.85}
      animated_still: {max: 0.9}
      slideshow: {max: 0.7}
      sharpness: {min: 0.22}
      block_damage: {max: 0.85}
      shake: {max: 1.0}
      stutter: {max: 0.2}
      true_fps: {min: 4.4}
      scan: {not_in: [interlaced], on_error: keep}
      copies: {keep: best}
    on_error: drop
  "0.11":
    crop: auto
    rules:
      continuity: {min: 0.7}
      black: {max: 0.1}
      exposure: {min: 0.18}
      overlay_left: {max: 0.6}
      text_area: {max: 0.2}
      title_card: {max: 0.7}
      screen_recording: {max: 0.8}
      graphics: {max: 0.85}
      inset: {max: 0.8}
      split_screen: {max: 0.85}
      animated_still: {max: 0.9}
      slideshow: {max: 0.7}
      sharpness: {min: 0.22}
      block_damage: {max: 0.85}
      shake: {max: 1.0}
      stutter: {max: 0.2}
      true_fps: {min: 4.4}
      replayed: {max: 0}
      flicker: {max: 0.3}
      scan: {not_in: [interlaced], on_error: keep}
      copies: {keep: best}
    on_error: drop
finetune:
  "0.11":
    rules:
      motion.coarse: {drop_lowest: 25%}
      motion.flow: {drop_lowest: 35%}
      shake: {drop_highest: 25%}
      aesthetic: {drop_lowest: 50%, frames: mean}
      niqe: {drop_highest: 25%, frames: mean}
      short_side: {drop_lowest: 25%}
      similarity: {drop_lowest: 50%, frames: mean}
      text_area: {drop_highest: 25%, frames: any}
      slideshow: {max: 0.5}
      copies: {keep: best}
    on_error: drop
offline:
  "0.11":
    rules:
      motion.coarse: {drop_lowest: 25%}
      niqe: {drop_highest: 25%, frames: mean}
      text_area: {drop_highest: 25%, frames: any}
    on_error: drop
paper:
  "0.11":
    rules:
      motion.coarse: {drop_lowest: 25%}
      aesthetic: {drop_lowest: 25%, frames: mean}
      similarity: {drop_lowest: 50%, frames: mean}
      text_area: {drop_highest: 25%, frames: any}
    on_error: drop
paper-exact:
  "0.11":
    rules:
      motion.coarse: {drop_lowest: 25%}
      aesthetic: {drop_lowest: 25%, frames: mean}
      similarity: {drop_lowest: 50%, frames: mean}
      text_area: {drop_highest: 25%, frames: any}
    on_error: drop
paper-text-7:
  "0.11":
    rules:
      motion.coarse: {drop_lowest: 25%}
      aesthetic: {drop_lowest: 25%, frames: mean}
      similarity: {drop_lowest: 50%, frames: mean}
      text_area: {max: 0.07, frames: any}
    on_error: drop
