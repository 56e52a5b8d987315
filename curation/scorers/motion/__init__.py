"""Motion from coarse optical flow, and the camera's move."""
