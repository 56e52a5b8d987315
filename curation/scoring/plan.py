"""Which scorers a job runs, for which columns, in which stages. No model is loaded and no user's code is imported."""

import graphlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from curation.scoring.column import Column
from curation.scoring.scorer import INSPECT, Frames, Scorer, follows_crop
from curation.weights.implementations import IMPLEMENTATIONS
from curation.weights.registry import Choice, name_of
from curation.weights.remote import LocalWeights


@dataclass(frozen=True)
class Task:
    """A scorer, those of its columns that are to be scored, and the job's models."""

    scorer: Scorer
    columns: tuple[Column, ...]
    all_choices: Mapping[str, Choice]
    in_reader: bool = False
    """It runs in the process that cuts or fetches the clips, and not in a pool of its stage."""

    @property
    def stage(self) -> str:
        return self.scorer.stage or self.scorer.name

    @property
    def choices(self) -> dict[str, Choice]:
        """The models that it loads, by role."""
        return {column.role: self.all_choices[column.role] for column in self.columns if column.role}

    @property
    def asks_server(self) -> bool:
        """Whether one of its models is behind a chat server."""
        return any(choice.named for choice in self.choices.values())

    @property
    def frames(self) -> Frames | None:
        return self.scorer.frames_with_models(self.choices)

    def models(self) -> dict[str, str]:
        """What is recorded as the model of each column. Raises WeightsUnavailable."""
        files = [LocalWeights(str(path), ()) for path in self.scorer.weights]
        hashes = "".join(f"+{each.version(each.path())}" for each in files)
        return {
            column.column: name_of(self.choices[column.role]) if column.role else self.scorer.model(column) + hashes
            for column in self.columns
        }


def by_role(choices: Mapping[str, Choice]) -> dict[str, Choice]:
    """The choices under the roles that columns name: `aesthetic` also accepts the models of `quality`."""
    found = dict(choices)
    if "aesthetic" in found and found["aesthetic"].implementation.name in IMPLEMENTATIONS["quality"]:
        found.setdefault("quality", found.pop("aesthetic"))
    return found


def plan(
    built_in: Sequence[Scorer],
    choices: Mapping[str, Choice],
    *,
    motion: bool = True,
    custom: Sequence[Scorer] = (),
    stored: Collection[str] = (),
) -> list[Task]:
    """The tasks of a job, in order. `stored`: columns that the clips have already."""
    choices, on, tasks = by_role(choices), set(stored), []
    replaced = columns_of(custom)
    for scorer in _ordered(built_in, custom):
        if scorer.only_with_role not in (None, *choices):
            continue
        columns = []
        for column in scorer.columns if motion or scorer.stage != INSPECT else ():
            if replaced.get(column.column, column) is not column:  # a user's scorer gives it
                continue
            if column.role in (None, *choices) and (not column.made_of or on.intersection(column.made_of)):
                columns.append(column)
                on.add(column.column)
        if columns:
            tasks.append(Task(scorer, tuple(columns), choices))
    return tasks


def _ordered(built_in: Sequence[Scorer], custom: Sequence[Scorer]) -> list[Scorer]:
    """Users' scorers go as early as their inputs allow, so that their gates spare the most work."""
    scorers = list(built_in)
    for scorer in in_order(sorted(custom, key=lambda each: each.expensive)):
        needed = {name for column in scorer.columns for name in inputs_of(scorer, column)}
        before = [each for each in scorers if scorer.expensive or needed & _names(each.columns)]
        stages = {INSPECT, scorer.stage, *(each.stage for each in before)} - {None}
        place = max(k for k, each in enumerate(scorers) if each in before or each.stage in stages) + 1
        while not scorer.stage and place < len(scorers) and scorers[place] in custom and not scorers[place].expensive:
            place += 1  # otherwise in the order given
        scorers.insert(place, scorer)
    return scorers


def _names(columns: Iterable[Column]) -> set[str]:
    return {name for column in columns for name in (column.column, *(field.name for field in column.beside))}


def given_by(tasks: Iterable[Task]) -> set[str]:
    """The columns that get values, by their names in Parquet."""
    return _names(column for task in tasks for column in task.columns)


def only(tasks: Iterable[Task], columns: Collection[str]) -> list[Task]:
    """The tasks, reduced to these columns."""
    fewer = (replace(task, columns=tuple(each for each in task.columns if each.column in columns)) for task in tasks)
    return [task for task in fewer if task.columns]


def expensive_columns(tasks: Iterable[Task]) -> set[str]:
    """The columns of expensive scorers, and all that are computed from them."""
    found: set[str] = set()
    for task in tasks:
        for column in task.columns:
            if task.scorer.expensive or found.intersection(inputs_of(task.scorer, column)):
                found |= _names([column])
    return found


def by_stage(tasks: Iterable[Task]) -> dict[str, list[Task]]:
    """The stages after the reader, in order."""
    stages: dict[str, list[Task]] = {}
    for task in tasks:
        if not task.in_reader:
            stages[task.stage] = [*stages.pop(task.stage, []), task]  # where its last task is: all inputs are there
    return stages


# ----------------------------------------------------------------------------------------------------------------------
# Which columns scorers give and read, and the order that follows from it.


def columns_of(scorers: Iterable[Scorer]) -> dict[str, Column]:
    """Their columns, by the names in Parquet."""
    return {column.column: column for scorer in scorers for column in scorer.columns}


def inputs_of(scorer: Scorer, column: Column) -> tuple[str, ...]:
    """The columns that one is computed from, by their names in Parquet."""
    return tuple(name.replace(".", "_") for name in (*scorer.needs, *column.made_of))


def in_order(scorers: list[Scorer]) -> list[Scorer]:
    """Each after those whose columns it needs. Raises graphlib.CycleError."""
    place = {name: number for number, scorer in enumerate(scorers) for name in columns_of([scorer])}
    order = graphlib.TopologicalSorter[int](dict.fromkeys(range(len(scorers)), ()))
    for number, scorer in enumerate(scorers):
        needed = {place.get(name, number) for column in scorer.columns for name in inputs_of(scorer, column)}
        order.add(number, *sorted(needed - {number}))
    return [scorers[number] for number in order.static_order()]


def recording_crops(*scorers: Scorer) -> tuple[Scorer, ...]:
    """Give the field `scored_on` to the columns of the scorers that see the crop, or read a column that did."""
    recorded: set[str] = set()
    for scorer in scorers:
        if follows_crop(scorer.frames) or recorded.intersection(scorer.needs):
            scorer.columns = tuple(column.recording_crop() for column in scorer.columns)
            recorded.update(columns_of([scorer]))
    return scorers
