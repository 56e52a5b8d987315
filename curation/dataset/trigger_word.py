"""The trigger word of a LoRA: one rule for the bundled trainer and for the exports to other trainers."""

import re

_PLACEHOLDER = "[trigger]"  # ai-toolkit's convention


def with_trigger(text: str, trigger: str) -> str:
    """Return the caption with the trigger word before it, unless it has the word already or is empty."""
    trigger = " ".join(trigger.split())
    text = with_placeholder_filled(text, trigger)
    return f"{trigger}, {text}" if trigger and text and not has_trigger(text, trigger) else text


def model_text(text: str, *triggers: str) -> str:
    """Return what a model with these trigger words reads for a caption or a prompt. They are all of an empty one."""
    for trigger in triggers:
        text = with_trigger(text or " ".join(trigger.split()), trigger)
    return text


def with_placeholder_filled(text: str, trigger: str) -> str:
    """Without a trigger word `[trigger]` stays, for a trainer that fills it in."""
    return text.replace(_PLACEHOLDER, trigger) if trigger else text


def has_trigger(text: str, trigger: str) -> bool:
    """Whether the text has it as a whole word, in any case. Scripts such as Chinese put no spaces around it."""
    return bool(re.search(rf"(?<![a-z0-9_]){re.escape(trigger)}(?![a-z0-9_])", text, re.IGNORECASE))
