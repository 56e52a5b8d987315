"""The transcript of a clip. The model hears only what `speech` found: it invents text for music and silence."""

import logging
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.base import BuiltIn
from curation.scorers.speech.scorer import SPAN, Speech
from curation.scorers.transcript.writing import MATCHED_TO, Writing
from curation.scoring.column import Column, field
from curation.scoring.scorer import ClipInput, Context

_WINDOW_S = 30.0  # what Whisper hears at once
_MARGIN_S = 0.4  # around speech: the detector misses soft first and last sounds
_BESIDE = (
    field("transcript_language", pa.string(), "ISO 639 code of the language that is spoken; null if nobody speaks"),
    field("transcript_words", pa.list_(pa.struct([("word", pa.string()), *SPAN])), "each word with its times", "s"),
    field(MATCHED_TO, pa.string(), "language and script of its video, if it differed and was transcribed again"),
)

_MATCHED = f"transcript: some clips were transcribed again in their video's language and script (see {MATCHED_TO})"
_OTHER_LANGUAGE = (
    "transcript: some clips keep another language or script than the rest of their video, because Whisper insists on "
    f"it; compare their transcripts with the column {MATCHED_TO}"
)

logger = logging.getLogger(__name__)

Spans = list[tuple[float, float]]


class Transcript(BuiltIn):
    stage = "speech"
    audio = Speech.audio
    needs = ("speech",)
    batch = 1
    gpu_memory_gb = 1.0
    expensive = True
    columns = (
        Column("transcript", "text", doc="what is said; empty if nobody speaks", role="transcript", beside=_BESIDE),
    )

    def setup(self, context: Context) -> None:
        self._model = context.models["transcript"]

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> dict[str, Any] | CannotScore:
        if reason := clip.row.get("speech_error"):
            return CannotScore(reason, "it is not known where somebody speaks")
        spans = [(each["start_s"], each["end_s"]) for each in clip.row["speech_times"]]
        samples, rate = clip.audio[0], clip.sample_rate
        video = Writing.parse(clip.row[MATCHED_TO]) if clip.row.get(MATCHED_TO) else None
        texts, words, languages = [], [], Counter[str]()
        for window in _windows(spans):
            places = _places(window, rate, len(samples))
            heard = self._model.transcribe(samples[places], video)
            for word, *heard_s in heard.words:
                start_s, end_s = places[np.minimum(np.multiply(heard_s, rate).astype(int), len(places) - 1)] / rate
                words.append({"word": word} | _in_speech(start_s, end_s, window))
            texts.append(heard.text)
            languages[heard.language] += len(heard.words)
        language = languages.most_common(1)[0][0] if words else None
        text = " ".join(filter(None, texts))
        if video and language:
            logger.warning(_OTHER_LANGUAGE if Writing.of(text, language).differs_from(video) else _MATCHED)
        return {
            "transcript": text,
            "transcript_language": language,
            "transcript_words": words,
        }


def _windows(spans: Spans) -> Iterator[Spans]:
    """The spans in groups that fit the model's window with their margins. Groups end in pauses where there are any."""
    longest_s = _WINDOW_S - 2 * _MARGIN_S
    window: Spans = []
    for start_s, end_s in spans:
        edges = np.linspace(start_s, end_s, 1 + int(np.ceil((end_s - start_s) / longest_s))).tolist()
        for span in pairwise(edges):
            if window and span[1] - window[0][0] > longest_s:
                yield window
                window = []
            window.append(span)
    if window:
        yield window


def _places(spans: Spans, rate: int, length: int) -> NDArray[np.int64]:
    """The numbers of the samples in and near these spans."""
    is_heard = np.zeros(length, bool)
    for start_s, end_s in spans:
        is_heard[max(0, round((start_s - _MARGIN_S) * rate)) : round((end_s + _MARGIN_S) * rate)] = True
    return np.flatnonzero(is_heard)


def _in_speech(start_s: float, end_s: float, spans: Spans) -> dict[str, float]:
    """A word's times within the span that it overlaps most. Whisper's own include the pause before or after it."""
    first_s, last_s = max(spans, key=lambda span: min(end_s, span[1]) - max(start_s, span[0]))
    start_s, end_s = np.clip([start_s, end_s], first_s, last_s).round(2).tolist()
    return {"start_s": start_s, "end_s": end_s}
