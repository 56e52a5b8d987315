"""Size at which RIFE's flow runs: error on known warps of real frames against CPU time, beside Farneback.

python -m tests.benchmarks.scores.learned_flow
"""

import cv2
import numpy as np
import torch

from curation.scorers.learned_flow.rife import RifeMotion
from curation.scorers.motion.coarse_flow import farneback
from tests.benchmarks.harness import new_parser
from tests.benchmarks.scores.motion_resolution import cases, measure


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--every", type=int, default=3, help="use one in so many pairs of frames")
    every = parser.parse_args().every
    cv2.setNumThreads(1)
    torch.set_num_threads(1)
    made = cases()[::every]
    print(f"{len(made)} pairs; end-point error in px of the 16-px field")
    rife = RifeMotion()

    def flow(before: np.ndarray, after: np.ndarray) -> np.ndarray:
        pair = [torch.from_numpy(f)[None, None].expand(1, 3, -1, -1).float() for f in (before, after)]
        with torch.inference_mode():
            return rife._flow(*pair)[0].permute(1, 2, 0).numpy()

    flow(made[0][1][:64, :64], made[0][2][:64, :64])
    for short_side in (64, 96, 128, 160, 192, 256):
        measure(f"RIFE at {short_side} px", made, short_side, flow)
    measure("peer: curation.scorers.motion.coarse_flow.farneback, 64", made, 64, farneback)


if __name__ == "__main__":
    main()
