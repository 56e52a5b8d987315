description: >-
  The paper's percentages (appendix E.2.2) on what the offline profile measures: NIQE, where lower is better, stands in for
  aesthetics; there are no captions to be similar to.
rules:
  motion.coarse: {drop_lowest: 25%}
  niqe: {drop_highest: 25%, frames: mean}
  text_area: {drop_highest: 25%, frames: any}
on_error: drop
