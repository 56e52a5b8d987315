"""The prompts of captions that a model behind the chat API writes: data, in prompts.yaml beside this file."""

from functools import cache
from importlib.resources import files

from curation.data_files import read_yaml

PROMPT_OF = {
    "caption_spatial": "picture",
    "caption_temporal": "motion",
    "caption_short": "short",
    "caption_long": "long",
    "caption_merge": "merge",
}
"""The preset that a role takes where a job names no other."""


@cache
def presets() -> dict[str, str]:
    """The texts by name."""
    texts: dict[str, str] = read_yaml((files(__package__) / "prompts.yaml").read_bytes())
    return texts


def prompt(role: str, given: str | None = None) -> str:
    """What a role's model is asked: the preset that `given` names, else `given` itself, else the role's own preset."""
    return presets().get(given or PROMPT_OF[role], given or "")
