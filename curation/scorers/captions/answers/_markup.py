"""Removes Markdown, JSON wrappers and the special tokens of models from an answer."""

import html
import json
import re

from curation.scorers.captions.answers._sentences import own_words, without_quotes

_END_OF_TURN = re.compile(
    r"<\|(?:im_end|endoftext|end_of_text|eot_id|eot|end|return|user)\|>|<"
    r"(?:end_of_turn|end_of_utterance|eos|/s|turn\|)>"
    r"|<｜end▁of▁sentence｜>|(?:\n|###) ?(?:User|Human):|\bUSER:|(?<=[.\n])(?:assistant|user)\n"
)
_START_OF_TEXT = re.compile(r"^(?:<s>|<bos>|<\|begin_of_text\|>)\s*")
_ROLE = re.compile(
    r"(?s)^(?:(?:User|USER):.*?|\W*)(?:Assistant|ASSISTANT|assistant):|^(?:AI|GPT|Bot|Model):"
    r"|^(?:assistant|model)\n|^.*\[/INST\]"
    r"|^.*(?:<\|im_start\|>|<start_of_turn>|<\|start_header_id\|>)(?:assistant|model)"
)
_ANSWER = re.compile(r"(?is)<(answer|conclusion)>(?P<text>.+?)(?:</\1>|$)")
_GROUNDING = re.compile(r"(?:<\|box_start\|>|<\|det\|>|<b?box>)[\d\s,.()\[\]]+")
_COORDINATES = re.compile(r" ?\[\[?[\d.]+(?:[,;] ?[\d.]+){3,}\]\]?")
_SPECIAL_TOKEN = re.compile(r"<[|｜][^<>]{1,40}>|\[/?(?:INST|CLS|SEP|PAD|UNK|EOS|IMG|end of text|img-\d+)\]")
_TAG = re.compile(r"""</?[A-Za-z][\w:|-]*(?: [\w-]+=(?:"[^"]*"|'[^']*'))* ?/?>|<[\d.]+ seconds>""")
_FENCE = re.compile(r"```(?:\w+\n|json)?")
_HEADING = re.compile(r"#{1,6} .*[^.!]|\*\*[^*.]{1,60}\*\*:?|[-*_=]{3,}")
_TITLE = re.compile(r"(?i)^\W*title:.*\n")
_FOOTNOTE = re.compile(r"\n-{3,}\s+\*[^*\n]+\*$")
_SECOND_OPTION = re.compile(r"(?is)\n\W*(?:option|version|alternative) [2B]\b.*")
_LABEL = re.compile(  # only before a whole sentence: "Soft and warm." needs its "Lighting:"
    r"^(?i:(?:main )?(?:subject|action|setting|scene|environment|camera|lighting|style|mood|overview)s?(?: \w+)?): "
    r"(?=(?:An?|The|He|She|It|They|There) )"
)
_UNDERLINED_HEADING = re.compile(r"(?m)^[^.!?\n]{1,40}\n(?:={3,}|-{3,})\n")
_BULLET = re.compile(r"^(?:(?:[-*+•>]|#{1,6}|\d{1,2}[.)]) +)+")
_EMPHASIS = re.compile(r"(?<![A-Za-z0-9*_])(\*{1,3}|_{1,2}|`)(?P<text>[^\s*_].{0,1000}?)(?<!\s)\1(?![A-Za-z0-9])")
_IMAGE = re.compile(r"!\[[^\]]*\]\([^)]*\)")
_LINK = re.compile(r"\[(?P<text>[^\]]+)\]\(https?:[^)]*\)")
_BOXED = re.compile(r"\$*\\boxed\{(?:\\text\{)?(?P<text>[^{}]*)\}+\$*")
_ENTITY = re.compile(r"&#?\w+;")
_EMOJI_AND_HASHTAGS = re.compile(r"(?<=[.!])(?: ?[\u2600-\u27bf\U0001f300-\U0001faff\ufe0f\u200d]| #[A-Za-z]\w+)+$")
_WRAPPED = re.compile(r"""["“](?P<text>[^"“”]+)["”]?\.?""")
_STRUCTURE = re.compile(
    r"""^\[?\s*\{|^\[\s*"|\{\s*""\s*:|\| ?:?-{3,}|<\||\|>|(?<!\w)\*\*\w|\bOption [2B]\b|^Option [1A]\b|[Ġ▁]\w"""
)


def without_special_tokens(text: str) -> str:
    """Return the model's own turn of the chat, without the tokens of its template."""
    text = _ROLE.sub("", _START_OF_TEXT.sub("", text))
    text = _END_OF_TURN.split(text)[0] or text
    return _SPECIAL_TOKEN.sub("", _GROUNDING.sub("", text))


def without_tags(text: str) -> str:
    """Remove tags and the coordinates of objects. In quotation marks they are text in the scene, and stay."""
    if answer := _ANSWER.search(text):
        text = answer["text"]
    unquoted = without_quotes(text)
    text = _COORDINATES.sub(lambda box: "" if unquoted.startswith(box[0], box.start()) else box[0], text)
    visible = without_quotes(text)
    plain = _TAG.sub(lambda tag: " " if visible[tag.start()] == "<" else tag[0], text)
    return text if plain == text else re.sub(r" +(?=[.,])", "", plain)


def without_formatting(text: str) -> str:
    """Return one line of prose. Headings are dropped, and the items of a list become sentences."""
    text = _json_string(_FENCE.sub("", text).strip())
    for beside_the_prose in (_UNDERLINED_HEADING, _TITLE, _FOOTNOTE, _SECOND_OPTION):
        text = beside_the_prose.sub("", text)
    lines = _IMAGE.sub("", text).replace("\\n", "\n").strip().splitlines()
    prose = []
    for number, line in enumerate(map(str.strip, lines), 1):
        item = _BULLET.sub("", line)
        is_last = number == len(lines)
        if not is_last and (_HEADING.fullmatch(line) or _HEADING.fullmatch(item)):
            continue
        is_item = item != line or line.startswith("**")
        for inline in (_EMPHASIS, _EMPHASIS, _LINK, _BOXED):  # emphasis can be nested
            item = inline.sub(r"\g<text>", item)
        item = _LABEL.sub("", item)
        if is_item and not is_last and item[-1:].isalnum():
            item += "."
        prose += item.split()
    text = _ENTITY.sub(lambda entity: html.unescape(entity[0]), " ".join(prose))
    return unwrapped(_EMOJI_AND_HASHTAGS.sub("", text))


def unwrapped(text: str) -> str:
    """Remove the quotation marks around a whole answer."""
    wrapped = _WRAPPED.fullmatch(text)
    return wrapped["text"].strip() if wrapped else text


def has_structure(text: str) -> bool:
    """Return whether a text holds what cannot become prose: a table, an object, or a choice of captions."""
    return bool(_STRUCTURE.search(own_words(text)))


def _json_string(text: str) -> str:
    """Return the only string of a JSON object or list. Any other text stays as it is."""
    try:
        value = json.loads(text)
    except ValueError, RecursionError:
        return text
    while isinstance(value, dict | list) and len(value) == 1 and "error" not in value:
        (value,) = value.values() if isinstance(value, dict) else value
    return value if isinstance(value, str) else text
