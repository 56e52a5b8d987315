"""Silero VAD, a voice activity detector, from the ONNX file in its makers' package.

The package is not imported: that would import torch in every source worker and set it to one thread.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from curation.scoring.openvino_cpu import compiled
from curation.weights.packaged import WeightsUnavailable

RATE = 16000
_STEP, _CONTEXT = 512, 64  # samples that the network judges at once, and those before them that it also sees
STEP_S = _STEP / RATE
_STEPS_AT_ONCE = 1024
# Silero's own defaults:
_STARTS, _ENDS = 0.5, 0.35
_SHORTEST_SPEECH_S, _SHORTEST_PAUSE_S = 0.25, 0.1


class SileroVad:
    """On the CPU, in one thread."""

    name = "silero_vad_6.2"

    def __init__(self, *, weights: Sequence[Path], device: str = "cpu") -> None:
        problem = f"{weights[0]} is not Silero's silero_vad_16k_sequence.onnx"
        try:
            self._network = compiled(str(weights[0]), threads=1)
        except RuntimeError as error:
            raise WeightsUnavailable(problem) from error
        if {each.any_name for each in self._network.inputs} != {"input", "h", "c"}:
            raise WeightsUnavailable(problem)

    def probabilities(self, samples: NDArray[np.float32]) -> NDArray[np.float32]:
        """The probability of speech in each `STEP_S` of mono samples at `RATE`."""
        padded = np.pad(samples, (_CONTEXT, -len(samples) % _STEP))
        steps = np.lib.stride_tricks.sliding_window_view(padded, _CONTEXT + _STEP)[::_STEP]
        hidden = cell = np.zeros((1, 1, 128), np.float32)
        found = []
        for first in range(0, len(steps), _STEPS_AT_ONCE):
            given = {"input": steps[first : first + _STEPS_AT_ONCE].copy(), "h": hidden, "c": cell}
            outputs = self._network(given)
            hidden, cell = outputs["hn"], outputs["cn"]
            found.append(outputs["speech_probs"].ravel())
        return np.concatenate(found)

    def speech_times(self, samples: NDArray[np.float32]) -> list[tuple[float, float]]:
        """Start and end of each stretch of speech, in seconds."""
        spans: list[list[float]] = []
        speaking = False
        for step, probability in enumerate(self.probabilities(samples).tolist()):
            speaking = probability >= (_ENDS if speaking else _STARTS)
            if speaking and (not spans or step * STEP_S - spans[-1][1] >= _SHORTEST_PAUSE_S):
                spans.append([step * STEP_S, 0.0])
            if speaking:
                spans[-1][1] = min((step + 1) * STEP_S, len(samples) / RATE)
        return [(round(start, 3), round(end, 3)) for start, end in spans if end - start >= _SHORTEST_SPEECH_S]
