"""Captions by any vision-language model behind the chat API: of the middle frame, of the whole clip, and merged.

Stage contracts as in `curation.scorers.captions.coca`, `videoblip` and `merge`, with two additions: a caption comes as
`curation.scorers.captions.caption_flaws.Written`, and `spent` counts tokens by column of `schema.SOURCES`.

    chosen(choice, server, question)    the registry's choice of `chat`, with what it needs instead of weights
    problem(choices)                    why this server cannot write these captions, found out by asking it once
"""

import hashlib
import json
import logging
import string
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from typing import Any

import numpy as np

from curation.errors import CannotScore
from curation.scorers.captions import _json_answer, _media, asking
from curation.scorers.captions._attempts import Attempts
from curation.scorers.captions._media import Part
from curation.scorers.captions.answers.check import Written, checked
from curation.scorers.captions.answers.retry import flaw_of, second_question
from curation.scorers.captions.asking import Question, Result, TimedFrames
from curation.scorers.captions.caption_flaws import with_answer
from curation.scorers.captions.chat_api import NO_VIDEO, PATIENCE_S, Answer, ChatClient, ChatServer
from curation.scorers.captions.merge import EXAMPLES, QUESTION, MergedCaption, check_merged, merge_pairs
from curation.url_secrets import without_secrets
from curation.weights.registry import Choice, load

NAME = "chat"
"""The implementation's, in every role that it plays."""
MOST_REQUESTS = 256
"""Of one actor with `requests: auto`: the clips of the batches that it holds."""
_VIDEO_ENGINES = ("vllm", "sglang")  # they refuse a video that their model cannot take; others may drop it silently
_BAD_REQUEST = ("server_refused: 400", "server_refused: 415", "server_refused: 422", "server_error")
_TRIAL_GRACE_S = 10.0  # that the other servers get once one has passed its trial
_LOGPROBS = {"logprobs": True, "top_logprobs": asking.CANDIDATES}
_NO_LOGPROBS = (
    "the server gives no log-probabilities (`logprobs`), which a question needs; use a server that does, such as vLLM, "
    "or a local captioner"
)
log = logging.getLogger(__name__)


def chosen(choice: Choice, server: ChatServer, question: Question) -> Choice:
    """The choice of `chat` for a role with this server and question."""
    version = question.version
    if server.extra:  # only then, so that captions stored without `extra` keep their hash
        version = hashlib.sha256(json.dumps([version, dict(server.extra)], sort_keys=True).encode()).hexdigest()[:8]
    name = f"{server.model}@{version}"
    return replace(choice, options={"server": server, "question": question}, named=name)


def problem(choices: Mapping[str, Choice]) -> str | None:
    """What a server says to a trial request, which is as large as any that will come; None when all answer or are
    busy just now. One of several that fails is only a warning, since the others do its work."""
    asked = [choice for choice in choices.values() if choice.implementation.name == NAME]
    if not asked:
        return None
    server: ChatServer = asked[0].options["server"]
    if server.no_key:
        return f"models.chat.key: {server.no_key}"
    errors = _failed_trials(asked, server)
    if len(errors) < len(server.urls):
        for error in errors.values():
            log.warning("models.chat: %s; the job uses the other servers until it answers", error)
        return None
    there = ChatClient(replace(server, replicas=())).models()
    offered = f"; it offers {', '.join(there[:8])}" if there and server.model not in there else ""
    return f"models.chat: {server.model} does not answer a trial request: {errors[server.base_url]}{offered}"


def _failed_trials(asked: Sequence[Choice], server: ChatServer) -> dict[str, str]:
    """Try all servers at once, and return why each failed. One that hangs does not hold the job up."""
    outcomes = SimpleQueue[tuple[str, Exception | None]]()

    def try_out(url: str) -> None:
        try:
            outcomes.put((url, _trial(asked, replace(server, base_url=url, replicas=()))))
        except Exception as error:  # nobody may wait for this thread in vain
            outcomes.put((url, error))

    for url in server.urls:
        Thread(target=try_out, args=[url], daemon=True).start()
    errors = {url: f"{url}: no answer to a trial request yet" for url in server.urls}
    for _ in server.urls:
        try:
            url, error = outcomes.get(timeout=_TRIAL_GRACE_S if len(errors) < len(server.urls) else None)
        except Empty:
            break
        if error:
            errors[url] = str(error)
        else:
            del errors[url]
    return errors


def _trial(asked: Sequence[Choice], server: ChatServer) -> CannotScore | None:
    models = [replace(choice, options={**choice.options, "server": server}) for choice in asked]
    largest = max(models, key=lambda choice: (choice.role != "caption_merge", choice.role != "caption_spatial"))
    try:
        load(largest).try_out()
        if question := next((choice for choice in models if choice.options["question"].yes_or_no), None):
            load(question).try_out(yes_or_no=True)
    except CannotScore as error:
        return None if error.reason.startswith("server_busy") else error
    return None


class _Asker:
    """What captioner and merger share: a few questions at once, and the count of tokens."""

    def __init__(
        self, *, server: ChatServer, question: Question, name: str, weights: Sequence[Path] = (), device: str = "cpu"
    ) -> None:
        """`weights` and `device` are the server's own."""
        self.name = name
        self.question = question
        self._client = ChatClient(server)
        self._servers, self._named = len(server.urls), set[str]()
        self._threads = ThreadPoolExecutor(server.requests)
        self.spent: Counter[str] = Counter()
        self._counting = Lock()

    def _ask(self, messages: Sequence[Mapping[str, Any]], **how: Any) -> Answer:
        options: dict[str, Any] = {"max_tokens": self.question.tokens, "temperature": self.question.temperature}
        answer = self._client.ask(messages, **options | how)
        with self._counting:
            self.spent.update(caption_tokens_in=answer.tokens_in, caption_tokens_out=answer.tokens_out)
        return answer

    def take_spent(self) -> Counter[str]:
        """Return `spent` and reset it, while requests may be under way."""
        with self._counting:
            spent, self.spent = self.spent, Counter()
        return spent

    def warn_of_servers(self) -> None:
        """Log each server that is at fault, once. A job shows only what is logged while a batch is scored."""
        for url, reason in self._client.take_faults().items():
            if url not in self._named:
                self._named.add(url)
                what = "could not be reached" if reason.startswith("server_unreachable") else f"failed ({reason})"
                log.warning("the chat server %s %s; the others were asked", without_secrets(url), what)


class ChatCaptioner(_Asker):
    """Captions of frames or of clips, fields, and answers to yes-or-no questions.

    Attributes:
        takes: `frames`, or `video` for the clip's own file.
        reading: equal for the roles whose questions `start` can take together.
    """

    def __init__(self, **how: Any) -> None:
        """The keywords of `_Asker`."""
        super().__init__(**how)
        asked = self.question
        self.frame_count, self.frame_short_side_px = asked.frames, asked.size_px
        self.takes = "video" if asked.video else "frames"
        if asked.yes_or_no and not asked.read_once:
            self.takes = "key_frames"
        shared = repr(how["server"]), asked.frames, asked.size_px, asked.video, asked.read_once
        self.reading = shared if asked.read_once or asked.values else id(self)
        self._takes_video: bool | None = None if asked.read_once else False
        self._takes_images = True
        self._takes_schema, self._probing = True, Lock()

    def caption(self, shown: Sequence[Any]) -> list[Written | CannotScore]:
        """One caption for each of these: a frame, the frames of a clip in order, or an mp4."""
        return self._alone(shown, self.question)

    def probability_of_yes(self, shown: Sequence[Any]) -> list[float | CannotScore]:
        """The same for a prompt that is a yes-or-no question."""
        return self._alone(shown, replace(self.question, yes_or_no=True))

    def start(self, shown: Any, questions: Mapping[str, Question]) -> Future[dict[str, Result]]:
        """Encode one item, and ask all questions about it in one request. Only the encoding is waited for."""
        try:
            return self._threads.submit(self._results, self._media(shown), questions)
        except CannotScore as error:
            failed = Future[dict[str, Result]]()
            failed.set_result(dict.fromkeys(questions, error))
            return failed

    def try_out(self, *, yes_or_no: bool = False) -> None:
        """Ask about a grey clip, without waiting for a server that is busy. Raises CannotScore."""
        grey = self._grey()
        media = self._media(_media.mp4(grey) if self.question.video else grey, patience_s=0.0)
        answer = self._ask(_messages(media, self.question.prompt), patience_s=0.0, **(_LOGPROBS if yes_or_no else {}))
        if yes_or_no and not answer.first_tokens:
            raise _no_logprobs()

    def _alone(self, shown: Sequence[Any], asked: Question) -> list[Any]:
        started = [self.start(each, {"answer": asked}) for each in shown]
        return [each.result()["answer"] for each in started]

    def _results(self, media: list[Part], questions: Mapping[str, Question]) -> dict[str, Result]:
        """A question whose answer is bad, or left out of the server's, is asked again alone."""
        together = Attempts()
        results = self._request(media, questions, together)
        for key, asked in questions.items():
            attempts = Attempts(together.failures)
            if key not in results:
                results |= self._request(media, {key: asked}, attempts)
            if flaw := flaw_of(results[key]):
                better = self._second_answer(media, key, asked, flaw, attempts)
                if better is not None:
                    results[key] = better
        return results

    def _second_answer(
        self, media: list[Part], key: str, asked: Question, flaw: str, attempts: Attempts
    ) -> Result | None:
        """Return a good answer or None. If two servers disagree on the flaw, one may be broken, so a third is asked."""
        for _ in range(min(2, self._servers)):
            result = self._request(media, {key: asked}, attempts, after=flaw)[key]
            second_flaw = flaw_of(result)
            if second_flaw is None:
                return None if isinstance(result, CannotScore) else result
            if second_flaw == flaw != "nonsense":
                break
        return None

    def _request(
        self, media: list[Part], questions: Mapping[str, Question], attempts: Attempts, after: str | None = None
    ) -> dict[str, Result]:
        """Return the results that one request gives. `after`: the flaw of the last answer to these questions."""
        sent = {key: second_question(asked, after) if after else asked for key, asked in questions.items()}
        (first, *others) = sent.values()
        options: dict[str, Any] = {"attempts": attempts, "temperature": first.temperature}
        if any(asked.yes_or_no for asked in sent.values()):
            options |= _LOGPROBS
        try:
            if others or first.values:
                results = _json_results(questions, self._ask_for_json(media, sent, options))
            else:
                answer = self._ask(_messages(media, first.prompt), max_tokens=first.tokens, **options)
                results = {key: _result(asked, answer) for key, asked in questions.items()}
        except CannotScore as error:
            results = dict.fromkeys(questions, error)
        self._client.judge(attempts, next(filter(None, map(flaw_of, results.values())), None))
        return results

    def _ask_for_json(self, media: list[Part], questions: Mapping[str, Question], options: Mapping[str, Any]) -> Answer:
        """With a schema, until the server has refused a request that it then takes without one."""
        messages = _messages(media, _json_answer.prompt(questions))
        options = {**options, "max_tokens": _json_answer.most_tokens(questions)}
        if self._takes_schema:
            try:
                return self._ask(messages, response_format=_json_answer.response_format(questions), **options)
            except CannotScore as error:
                if not error.reason.startswith(_BAD_REQUEST):
                    raise
                is_refused = error.reason.startswith("server_refused")
            options["attempts"].failures.clear()  # they were the schema's, and not the servers'
            answer = self._ask(messages, **options)
            self._takes_schema = not is_refused  # an internal error may pass
            return answer
        return self._ask(messages, **options)

    def _media(self, shown: Any, patience_s: float = PATIENCE_S) -> list[Part]:
        """Raises CannotScore."""
        if isinstance(shown, bytes | memoryview):
            return [_media.video(bytes(shown))]
        frames = _media.reduced(TimedFrames.of(shown).at_most(self.frame_count), self.frame_short_side_px)
        if len(frames) > 1 and self._has_video_input(patience_s):
            if _media.survives_sampling(frames):
                return [_media.video(_media.mp4(frames))]
            if not self._takes_images:
                return [_media.video(_media.mp4(_media.slowed(frames)))]
        return [_media.image(frame) for frame in frames]

    def _has_video_input(self, patience_s: float) -> bool:
        """Found out once, with a grey video. Raises CannotScore while no server answers."""
        with self._probing:
            if self._takes_video is None:
                takes_video = self._client.engine(patience_s) in _VIDEO_ENGINES
                grey = self._grey()
                if takes_video and (error := self._refusal([_media.video(_media.mp4(grey))], patience_s)):
                    log.warning("the server takes no video, so frames are sent as images: %s", error)
                    takes_video = False
                if takes_video and (error := self._refusal(list(map(_media.image, grey)), patience_s)):
                    log.warning("the server refuses the frames as images, so short clips are slowed down: %s", error)
                    self._takes_images = False
                self._takes_video = takes_video
            return self._takes_video

    def _refusal(self, media: list[Part], patience_s: float) -> str | None:
        """Return the server's words if it does not take such media. Raises CannotScore for any other failure."""
        try:
            self._ask(_messages(media, "Reply with the word OK."), patience_s=patience_s)
        except CannotScore as error:
            if error.reason.startswith(_BAD_REQUEST):
                return str(error).removesuffix(f" ({NO_VIDEO})")
            if not flaw_of(error):
                raise
        return None

    def _grey(self) -> TimedFrames:
        side = self.frame_short_side_px
        return TimedFrames([np.full((side, side * 16 // 9, 3), 128, np.uint8)] * self.frame_count)


def _messages(media: list[Part], prompt: str) -> list[dict[str, Any]]:
    return [{"role": "user", "content": [*media, {"type": "text", "text": prompt}]}]


def _json_results(questions: Mapping[str, Question], answer: Answer) -> dict[str, Result]:
    """Return the results for the keys that an answer has. One without any key may be a refusal of them all."""
    results = {}
    for key, asked in questions.items():
        if value := _json_answer.value_of(key, answer.text):
            candidates = answer.candidates(_json_answer.before_value(key)) if asked.yes_or_no else ()
            its_part = replace(answer, text=value.text, cut_off=value.cut_off, first_tokens=candidates)
            results[key] = _result(asked, its_part)
    if results:
        return results
    for key, asked in questions.items():
        result = _result(asked, answer)
        if len(questions) == 1 or flaw_of(result):
            results[key] = result
    return results


def _result(asked: Question, answer: Answer) -> Result:
    if asked.yes_or_no:
        return asking.probability_of_yes(answer.first_tokens) if answer.first_tokens else _no_logprobs()
    if asked.values:
        text = " ".join(answer.text.split()).strip('"“” ')
        named = {value.casefold(): value for value in asked.values}
        value = named.get(text.casefold()) or named.get(text.casefold().strip(string.punctuation))
        invalid = CannotScore(with_answer("invalid_answer", text), f"{text[:40]!r} is not one of the field's values")
        return value if value and not answer.cut_off and not answer.refused else invalid
    return checked(answer.text, asked.prompt, cut_off=answer.cut_off, refused=answer.refused)


def _no_logprobs() -> CannotScore:
    return CannotScore("server_refused: no log-probabilities", _NO_LOGPROBS)


class ChatMerger(_Asker):
    """Merges the spatial and the temporal caption (Stable Video Diffusion, section 3.1) by the same server."""

    def merge(self, pairs: Sequence[tuple[str | None, str | None]]) -> list[MergedCaption | CannotScore]:
        """One caption per pair; a clip with neither caption is a CannotScore (`no_caption`)."""
        return merge_pairs(pairs, lambda both: list(self._threads.map(self._merged, both)))

    def try_out(self) -> None:
        """Merge a pair, without waiting for a server that is busy. Raises CannotScore."""
        self._ask(self._messages(*EXAMPLES[0][:2]), patience_s=0.0)

    def _merged(self, pair: tuple[str, str]) -> MergedCaption | CannotScore:
        attempts = Attempts()
        for _ in range(min(2, self._servers)):
            try:
                answer = self._ask(self._messages(*pair), attempts=attempts)
            except CannotScore as error:
                return error
            caption = checked(answer.text, cut_off=answer.cut_off, refused=answer.refused)
            flaw = flaw_of(caption)
            self._client.judge(attempts, flaw)
            if flaw is None:
                break
        sentence, reason = check_merged(caption.text if isinstance(caption, Written) else "", *pair)
        reason = reason or flaw
        if reason is None and isinstance(caption, Written):
            return MergedCaption(sentence, "merged", None, replace(caption, text=sentence))
        # Of the paper's two captions the spatial one came out better (appendix E.2.2).
        return MergedCaption(pair[0], "spatial", reason)

    def _messages(self, spatial: str, temporal: str) -> list[dict[str, Any]]:
        messages = [{"role": "system", "content": self.question.prompt}]
        for *asked, merged in EXAMPLES:
            question = QUESTION.format(spatial=asked[0], temporal=asked[1])
            messages += [{"role": "user", "content": question}, {"role": "assistant", "content": merged}]
        return [*messages, {"role": "user", "content": QUESTION.format(spatial=spatial, temporal=temporal)}]
