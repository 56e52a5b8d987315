"""The built-in scorers around models that a test has loaded, run as a worker runs them."""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

from curation.scorers.built_in import SCORERS
from curation.scorers.text.finder import TextFinder
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.loaded import Loaded
from curation.scoring.runner import Runner
from curation.scoring.scorer import Context


class Scorers:
    """Those that use these models, which are given by role. `stored`: the columns that the clips have already."""

    def __init__(self, stored: Collection[str] = (), **models: Any) -> None:
        self._runners, there = [], set(stored)
        for scorer in SCORERS:
            columns = []
            for column in scorer.columns:
                has_model = column.role in models if column.role else bool(columns)
                if has_model and (not column.made_of or there.intersection(column.made_of)):
                    columns.append(column)
                    there.add(column.column)
            if columns:
                its_models = {each.role: models[each.role] for each in columns if each.role}
                loaded = Loaded(scorer, columns, Context(models=its_models))
                names = {each.column: models[each.role].name if each.role else scorer.model(each) for each in columns}
                usage = loaded.scorer.take_usage
                self._runners.append(Runner(loaded.scorer, loaded.score, loaded.row_of, names, take_usage=usage))
        self.models = {column: name for runner in self._runners for column, name in runner.models.items()}

    def run(self, clips: Sequence[FinishedClip]) -> None:
        for runner in self._runners:
            runner.run(clips)

    def take_usage(self) -> dict[str, float]:
        usage = Counter()
        for runner in self._runners:
            usage.update(runner.take_usage())
        return dict(usage)


def text_scorer(detector: Any, stored: Collection[str] = (), **options: Any) -> Scorers:
    """`options` are those of `TextFinder`."""
    finder = TextFinder(detector, **options)
    finder.name = detector.name
    return Scorers(stored, text=finder)
