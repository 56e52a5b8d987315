"""Captions by any vision-language model behind the chat API: of the middle frame, of the whole clip, and merged.

Stage contracts as in `curation.scorers.captions.coca`, `videoblip` and `merge`, with two additions: a caption comes as
`curation.scorers.captions.caption_flaws.Written`, and `spent` counts tokens by column of `schema.SOURCES`.

    chosen(choice, server, question)    the registry's choice of `chat`, with what it needs instead of weights
    problem(choices)                    why this server cannot write these captions, found out by asking it once
"""

import base64
import hashlib
import io
import json
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from threading import Lock
from typing import Any

import av
import cv2
import numpy as np
from numpy.typing import NDArray

from curation.errors import CannotScore
from curation.scorers.captions import _yes_no
from curation.scorers.captions.caption_flaws import Written
from curation.scorers.captions.chat_api import Answer, ChatClient, ChatServer
from curation.scorers.captions.merge import EXAMPLES, QUESTION, MergedCaption, check_merged, merge_pairs
from curation.weights.registry import Choice, load

NAME = "chat"
"""The implementation's, in every role that it plays."""
_MIN_SIDE_PX = 32
_NO_LOGPROBS = (
    "the server gives no log-probabilities (`logprobs`), which a question needs; use a server that does, such as vLLM, "
    "or a local captioner"
)
_JPEG = (cv2.IMWRITE_JPEG_QUALITY, 90)


@dataclass(frozen=True)
class Question:
    """What a model is asked about each clip. Another question has other answers, so its hash is part of their model's
    name.

    Attributes:
        frames: of a clip, spread evenly over it.
        size_px: short side of a frame; smaller ones are sent as they are.
        video: the clip itself is sent, and the server chooses the frames.
        tokens: longest answer.
    """

    prompt: str
    frames: int = 8
    size_px: int = 448
    video: bool = False
    tokens: int = 400
    temperature: float = 0.0

    @property
    def version(self) -> str:
        """Eight digits that differ for another question."""
        return hashlib.sha256(json.dumps(asdict(self), sort_keys=True).encode()).hexdigest()[:8]


def chosen(choice: Choice, server: ChatServer, question: Question) -> Choice:
    """The choice of `chat` for a role with this server and question."""
    version = question.version
    if server.extra:  # only then, so that captions stored without `extra` keep their hash
        version = hashlib.sha256(json.dumps([version, dict(server.extra)], sort_keys=True).encode()).hexdigest()[:8]
    name = f"{server.model}@{version}"
    return replace(choice, options={"server": server, "question": question}, named=name)


def problem(choices: Mapping[str, Choice]) -> str | None:
    """What the server says to one trial question, which is as large as any that will come; None when it answers, or is
    busy just now."""
    asked = [choice for choice in choices.values() if choice.implementation.name == NAME]
    if not asked:
        return None
    largest = max(asked, key=lambda choice: (choice.role != "caption_merge", choice.role != "caption_spatial"))
    server: ChatServer = largest.options["server"]
    if server.key_name and not server.key:
        return f"models.chat.key: the environment has no variable {server.key_name}; export it, or correct the name"
    try:
        load(largest).try_out()
        for role, choice in choices.items():
            if role != choice.role and choice in asked:  # it answers the question of a concept
                load(choice).try_out(yes_or_no=True)
    except CannotScore as error:
        if error.reason.startswith("server_busy"):
            return None
        there = ChatClient(server).models()
        offered = f"; it offers {', '.join(there[:8])}" if there and server.model not in there else ""
        return f"models.chat: {server.model} does not answer a trial request: {error}{offered}"
    return None


class _Asker:
    """What captioner and merger share: a few questions at once, and the count of tokens."""

    def __init__(
        self, *, server: ChatServer, question: Question, name: str, weights: Sequence[Path] = (), device: str = "cpu"
    ) -> None:
        """`weights` and `device` are the server's own."""
        self.name = name
        self._question = question
        self._client = ChatClient(server)
        self._threads = ThreadPoolExecutor(server.requests)
        self.spent: Counter[str] = Counter()
        self._counting = Lock()

    def _ask(self, messages: Sequence[Mapping[str, Any]], **how: Any) -> Answer:
        options = {"max_tokens": self._question.tokens, "temperature": self._question.temperature}
        answer = self._client.ask(messages, **options, **how)
        with self._counting:
            self.spent.update(caption_tokens_in=answer.tokens_in, caption_tokens_out=answer.tokens_out)
        return answer


class ChatCaptioner(_Asker):
    """Captions of frames or of clips.

    Attributes:
        takes: `frames`, or `video` for the clip's own file.
    """

    def __init__(self, **how: Any) -> None:
        """The keywords of `_Asker`."""
        super().__init__(**how)
        self.frame_count, self.frame_short_side_px = self._question.frames, self._question.size_px
        self.takes = "video" if self._question.video else "frames"

    def caption(self, shown: Sequence[Any]) -> list[Written | CannotScore]:
        """One caption for each of these: a frame, the frames of a clip in order, or an mp4."""
        return list(self._threads.map(self._caption, shown))

    def probability_of_yes(self, shown: Sequence[Any]) -> list[float | CannotScore]:
        """The same for a prompt that is a yes-or-no question."""
        return list(self._threads.map(self._answer, shown))

    def try_out(self, *, yes_or_no: bool = False) -> None:
        """Ask about a grey clip, without waiting for a server that is busy. Raises CannotScore."""
        side = self._question.size_px
        grey = [np.full((side, side * 16 // 9, 3), 128, np.uint8)] * self._question.frames
        ask = self._first_tokens if yes_or_no else self._ask
        ask(self._messages(_film(grey) if self._question.video else grey), patience_s=0.0)

    def _answer(self, shown: Any) -> float | CannotScore:
        try:
            return _yes_no.probability_of_yes(self._first_tokens(self._messages(shown)))
        except CannotScore as error:
            return error

    def _first_tokens(self, messages: Sequence[Mapping[str, Any]], **how: Any) -> Sequence[tuple[str, float]]:
        tokens = self._ask(messages, logprobs=True, top_logprobs=_yes_no.CANDIDATES, **how).first_tokens
        if not tokens:
            raise CannotScore("server_refused: no log-probabilities", _NO_LOGPROBS)
        return tokens

    def _caption(self, shown: Any) -> Written | CannotScore:
        try:
            answer = self._ask(self._messages(shown))
        except CannotScore as error:
            return error
        text = " ".join(answer.text.split()).strip('"“” ')
        if not text:
            return CannotScore("empty_caption", "the model wrote nothing")
        return Written(text, answer.cut_off, datetime.now(UTC).date().isoformat())

    def _messages(self, shown: Any) -> list[dict[str, Any]]:
        if isinstance(shown, bytes | memoryview):
            pictures = [_part("video_url", "video/mp4", bytes(shown))]
        else:
            frames = [shown] if isinstance(shown, np.ndarray) and shown.ndim == 3 else list(shown)
            places = np.linspace(0, len(frames) - 1, min(len(frames), self._question.frames))
            pictures = [self._picture(frames[int(place)]) for place in np.round(places)]
        return [{"role": "user", "content": [*pictures, {"type": "text", "text": self._question.prompt}]}]

    def _picture(self, frame: NDArray[np.uint8]) -> dict[str, Any]:
        height, width = frame.shape[:2]
        if min(height, width) < _MIN_SIDE_PX:
            raise CannotScore("too_small", f"{width}x{height} px: too small to caption")
        scale = self._question.size_px / min(height, width)
        if scale < 1:
            frame = cv2.resize(frame, (round(width * scale), round(height * scale)), interpolation=cv2.INTER_AREA)
        return _part("image_url", "image/jpeg", cv2.imencode(".jpg", frame[:, :, ::-1], _JPEG)[1].tobytes())


class ChatMerger(_Asker):
    """Merges the spatial and the temporal caption (Stable Video Diffusion, section 3.1) by the same server."""

    def merge(self, pairs: Sequence[tuple[str | None, str | None]]) -> list[MergedCaption | CannotScore]:
        """One caption per pair; a clip with neither caption is a CannotScore (`no_caption`)."""
        return merge_pairs(pairs, lambda both: list(self._threads.map(self._merged, both)))

    def try_out(self) -> None:
        """Merge a pair, without waiting for a server that is busy. Raises CannotScore."""
        self._ask(self._messages(*EXAMPLES[0][:2]), patience_s=0.0)

    def _merged(self, pair: tuple[str, str]) -> MergedCaption | CannotScore:
        try:
            answer = self._ask(self._messages(*pair))
        except CannotScore as error:
            return error
        sentence, reason = check_merged(answer.text, *pair)
        # Of the paper's two captions the spatial one came out better (appendix E.2.2).
        return MergedCaption(sentence, "merged", None) if reason is None else MergedCaption(pair[0], "spatial", reason)

    def _messages(self, spatial: str, temporal: str) -> list[dict[str, Any]]:
        messages = [{"role": "system", "content": self._question.prompt}]
        for *asked, merged in EXAMPLES:
            question = QUESTION.format(spatial=asked[0], temporal=asked[1])
            messages += [{"role": "user", "content": question}, {"role": "assistant", "content": merged}]
        return [*messages, {"role": "user", "content": QUESTION.format(spatial=spatial, temporal=temporal)}]


def _part(kind: str, media_type: str, data: bytes) -> dict[str, Any]:
    return {"type": kind, kind: {"url": f"data:{media_type};base64,{base64.b64encode(data).decode()}"}}


def _film(frames: Sequence[NDArray[np.uint8]]) -> bytes:
    """The frames as an mp4 of two a second."""
    buffer = io.BytesIO()
    with av.open(buffer, "w", format="mp4") as out:
        stream = out.add_stream("libx264", rate=2)
        stream.height, stream.width, stream.pix_fmt = (
            frames[0].shape[0] // 2 * 2,
            frames[0].shape[1] // 2 * 2,
            "yuv420p",
        )
        for frame in frames:
            out.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
        out.mux(stream.encode())
    return buffer.getvalue()
