"""Where somebody speaks in a source video, so that its long shots can be split in pauses."""

from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from curation.scorers.speech.silero import RATE, STEP_S, SileroVad
from curation.video.audio import source_audio
from curation.video.info import VideoInfo

_AROUND_S = np.linspace(-0.15, 0.15, 11)  # the middle of a pause is a better place than its edge


class SourceSpeech:
    """Reads the audio when it is first asked, so a video without a long shot costs nothing."""

    def __init__(self, model: SileroVad, info: VideoInfo) -> None:
        self._model, self._info = model, info

    def __call__(self, frames: NDArray[np.int64]) -> NDArray[np.float64]:
        """The probability of speech around the start of each of these frames; 0 where there is no audio."""
        times_s, probabilities = self._steps
        if not len(times_s):
            return np.zeros(len(frames))
        asked_s = self._info.pts[frames, None] * float(self._info.time_base) + _AROUND_S
        steps = np.maximum(np.searchsorted(times_s, asked_s, side="right") - 1, 0)
        has_audio = np.abs(asked_s - times_s[steps]) < 2 * STEP_S
        return np.asarray((probabilities[steps] * has_audio).mean(axis=1), np.float64)

    @cached_property
    def _steps(self) -> tuple[NDArray[np.floating], NDArray[np.float32]]:
        times: list[NDArray[np.floating]] = [np.zeros(0)]
        found: list[NDArray[np.float32]] = [np.zeros(0, np.float32)]
        for block in source_audio(self._info, RATE):
            found.append(self._model.probabilities(np.nan_to_num(block.values[0])))
            times.append(block.start_s + STEP_S * np.arange(len(found[-1])))
        order = np.argsort(np.concatenate(times), kind="stable")
        return np.concatenate(times)[order], np.concatenate(found)[order]
