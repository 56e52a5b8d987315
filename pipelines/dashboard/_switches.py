"""The switches of the page Decide: the rules that have no threshold."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from nicegui import ui

from curation.decisions.by_part import Scores
from curation.decisions.copies import was_compared
from curation.decisions.decide import can_mask
from curation.decisions.masking import OVERLAYS
from curation.decisions.rules import Rule, Rules, parse_rule
from curation.decisions.sampling_rules import COPIES


class Switches:
    """Each is shown only if the dataset has what it needs."""

    def __init__(self, scores: Scores, rules: Callable[[], Rules], change: Callable[[Rules], Awaitable[None]]) -> None:
        """`rules` gives those that the page shows, and `change` shows others."""
        self._rules, self._change = rules, change
        self._crop = ui.switch("Auto crop", value=rules().crop, on_change=self._crop_changed).props("dense")
        self._crop.tooltip("Judge and export clips without bars, logos, subtitles and repeated frames")
        self._crop.set_visibility("crop_area" in scores.measured and scores.measured["crop_area"].scored > 0)
        self._masks = self._switch("Mask overlays", parse_rule(OVERLAYS, "mask"))
        self._masks.tooltip("Keep clips whose overlays cannot be cropped; training leaves those pixels out")
        self._masks.bind_visibility_from(self._crop, "value", lambda crops: crops and can_mask(scores))
        self._copies = self._switch("Drop copies", Rule(COPIES))
        self._copies.tooltip("Of the same footage in several videos, keep only the best clip")
        self._copies.set_visibility(was_compared(scores))

    def update(self) -> None:
        """Show the page's rules."""
        self._crop.value = self._rules().crop
        self._masks.value = self._has(OVERLAYS)
        self._copies.value = self._has(COPIES)

    def _has(self, name: str) -> bool:
        return any(rule.score == name for rule in self._rules().rules)

    def _without(self, *names: str) -> tuple[Rule, ...]:
        return tuple(rule for rule in self._rules().rules if rule.score not in names)

    def _switch(self, label: str, rule: Rule) -> ui.switch:
        async def changed(event: Any) -> None:
            if event.value != self._has(rule.score):
                others = self._without(rule.score)
                await self._change(replace(self._rules(), rules=(*others, rule) if event.value else others))

        return ui.switch(label, value=self._has(rule.score), on_change=changed).props("dense")

    async def _crop_changed(self, event: Any) -> None:
        if event.value != self._rules().crop:
            rules = self._rules().rules if event.value else self._without("crop_loss", OVERLAYS)
            await self._change(Rules(rules, event.value))
