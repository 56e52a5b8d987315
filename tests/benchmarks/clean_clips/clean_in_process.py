"""The preset `clean` on one video after another in this process, without a dataset. Copies are not sought."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from curation.dataset.segment import Segment
from curation.rules import presets
from curation.rules.columns import BUILT_IN
from curation.rules.matching import breaks
from curation.rules.rules import Rule, parse_rules
from curation.rules.sampling_rules import COPIES
from curation.source import SourceStage
from pipelines.spec import parse_spec
from workers.scoring import ScorerActor


class Clean:
    """Holds the stages and the rules of a job with `--preset clean`."""

    def __init__(self) -> None:
        spec = parse_spec({"input": {"uris": ["."]}, "decision": {"crop": "auto"}}, "the benchmark")
        self._source = SourceStage(spec.source_settings(), is_inspected=True)
        self._inspect = ScorerActor(spec.scoring_tasks(), spec.gate_rules(), spec.crop_limit())
        rules = {name: rule for name, rule in presets.read("clean")["rules"].items() if name != COPIES}
        self._rules = parse_rules({"rules": rules, "crop": "auto"}).rules

    def clips(self, path: Path) -> list[dict[str, Any]]:
        """Return the rows of a video's clips, each with the `reasons` that drop it."""
        clips = [clip for part in self._source.run(path) if isinstance(part, Segment) for clip in part.clips]
        self._inspect.apply(clips)
        for clip in clips:
            clip.row["reasons"] = self.reasons(clip.row)
        return [clip.row for clip in clips]

    def reasons(self, row: dict[str, Any]) -> list[str]:
        """Return the rules that drop a clip. One whose score the row lacks does not."""
        return [rule.score for rule in self._rules if _drops(rule, row)]


def _drops(rule: Rule, row: dict[str, Any]) -> bool:
    if row.get(f"{rule.score}_error"):
        return rule.on_error == "drop"
    twin = f"{rule.score}.cropped"
    return breaks(replace(rule, score=twin) if twin in BUILT_IN else rule, row)
