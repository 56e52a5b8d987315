"""A study of human preference: which of two videos people prefer (paper, appendix E.1).

    STUDY/study.json        models, questions, tasks and attention checks, and which file is whose
    STUDY/videos/*.mp4      the videos under names that tell nothing
    STUDY/votes.jsonl       one line per answer, appended as they come

Every two models meet on every video that both have. A task is done with `votes` raters; an attention check shows a
video beside the same in coarse mosaic, and who prefers the mosaic is not counted.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from curation.stored_records import DamagedRecord, NewerFormat, parse_record
from model.errors import EvaluationError

# ----------------------------------------------------------------------------------------------------------------------
# Elo ratings of models from pairwise votes (paper, appendix E.1: start 1000, K = 1, a win counts 1).

START, K, SCALE, ROUNDS = 1000.0, 1.0, 400.0, 1000


@dataclass(frozen=True)
class Rating:
    """A model's Elo rating, with the interval that holds it in 95 % of the bootstraps."""

    elo: float
    low: float
    high: float
    wins: int
    losses: int


def ratings(votes: Sequence[tuple[int, int]], models: int, *, seed: int = 0) -> list[Rating]:
    """Ratings from votes (winner, loser) between models 0 ... models - 1.

    Elo depends on the order of votes, so a rating is the mean over 1000 shuffles of them. The interval is that of 1000
    sets drawn from the votes with replacement.
    """
    pairs = np.asarray(votes, dtype=np.int64).reshape(-1, 2)
    kinds, counts = np.unique(pairs, axis=0, return_counts=True)
    random = np.random.default_rng(seed)
    mean = _played(kinds, counts, models, random, back=False).mean(0)
    low, high = np.quantile(_played(kinds, counts, models, random, back=True), (0.025, 0.975), axis=0)
    wins, losses = (np.bincount(pairs[:, side], minlength=models) for side in (0, 1))
    return [Rating(float(mean[k]), float(low[k]), float(high[k]), int(wins[k]), int(losses[k])) for k in range(models)]


def _played(
    kinds: np.ndarray, counts: np.ndarray, models: int, random: np.random.Generator, *, back: bool
) -> np.ndarray:
    """Final ratings (rounds, models), each round drawing the votes one by one from an urn of its own.

    Args:
        kinds: (n, 2) winner and loser of the votes that are alike.
        counts: (n,) how many there are of each.
        back: whether a vote is put back when it was drawn: a bootstrap; else each comes once: a shuffle.
    """
    found, rounds = np.full((ROUNDS, models), START), np.arange(ROUNDS)
    urns = np.tile(counts.cumsum(), (ROUNDS, 1))  # of the first k kinds together
    votes = int(counts.sum())
    for drawn in range(votes):
        behind = urns > random.integers(votes if back else votes - drawn, size=(ROUNDS, 1))
        winners, losers = kinds[behind.argmax(1)].T
        if not back:
            urns -= behind
        ahead = found[rounds, losers] - found[rounds, winners]
        gained = K * (1 - 1 / (1 + 10 ** (ahead / SCALE)))
        found[rounds, winners] += gained
        found[rounds, losers] -= gained
    return found


# ----------------------------------------------------------------------------------------------------------------------

SITTING = 20  # tasks from one attention check to the next


@dataclass(frozen=True)
class Task:
    """Two videos to choose from. `models`: of which the files are; a check has the good one first."""

    id: str
    prompt: str
    files: tuple[str, str]
    models: tuple[str, str] | None


@dataclass(frozen=True)
class Study:
    """Everything but the votes."""

    folder: Path
    models: tuple[str, ...]
    questions: dict[str, str]
    votes: int
    tasks: dict[str, Task]
    checks: dict[str, Task]


@dataclass(frozen=True)
class Vote:
    """One answer: the file that was preferred to the other one of its task."""

    rater: str
    task: str
    question: str
    winner: str


def read_study(folder: Path) -> Study:
    """A study that was made. Raises EvaluationError."""
    path = folder / "study.json"
    try:
        said = parse_record(dict, path.read_bytes(), path)
        by_id = {kind: {each["id"]: each for each in said[kind]} for kind in ("tasks", "checks")}
        return parse_record(Study, said | by_id | {"folder": folder}, path)
    except FileNotFoundError as error:
        raise EvaluationError(f"{folder}: no study; make one with `clipmill evaluate study make`") from error
    except (DamagedRecord, NewerFormat) as error:
        raise EvaluationError(str(error)) from error
    except (KeyError, TypeError) as error:
        raise EvaluationError(f"{folder}/study.json: damaged ({error})") from error


def read_votes(study: Study) -> list[Vote]:
    """The answers so far; the last line may have been cut short by a kill. Raises EvaluationError."""
    path = study.folder / "votes.jsonl"
    lines = path.read_bytes().split(b"\n") if path.exists() else []
    found = []
    for number, line in enumerate(lines, 1):
        vote = parse_vote(line)
        if vote is not None:
            found.append(vote)
        elif line.strip() and number < len(lines):
            raise EvaluationError(f"{path}: line {number} is not a vote; remove or fix it")
    return found


def parse_vote(line: bytes) -> Vote | None:
    """The vote of a line, None if it is none."""
    try:
        return parse_record(Vote, line, "votes.jsonl")
    except DamagedRecord:
        return None


@dataclass(frozen=True)
class Score:
    """What a study has found so far."""

    ratings: dict[str, dict[str, Rating]]  # question -> model -> rating
    wins: dict[str, dict[tuple[str, str], int]]  # question -> (winner, loser) -> votes
    tasks_done: int
    tasks: int
    raters: int
    inattentive: list[str]


def score(study: Study, votes: list[Vote]) -> Score:
    """Ratings per question, from the votes of raters who never preferred a mosaic. Of a task the first `study.votes`
    answers to each question count, and of a rater one."""
    inattentive = {vote.rater for vote in votes if prefers_mosaic(study, vote)}
    counted: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)  # task, question -> rater -> winner
    for vote in votes:
        task = study.tasks.get(vote.task)
        if task is None or vote.rater in inattentive or vote.winner not in task.files:
            continue
        answers = counted[vote.task, vote.question]
        if vote.rater in answers or len(answers) < study.votes:
            answers.setdefault(vote.rater, vote.winner)
    found: dict[str, dict[str, Rating]] = {}
    wins: dict[str, dict[tuple[str, str], int]] = {}
    place = {model: k for k, model in enumerate(study.models)}
    for question in study.questions:
        pairs = []
        for (task_id, asked), answers in counted.items():
            files, models = study.tasks[task_id].files, study.tasks[task_id].models
            assert models is not None
            if asked == question:
                pairs += [models if winner == files[0] else models[::-1] for winner in answers.values()]
        rated = ratings([(place[a], place[b]) for a, b in pairs], len(study.models))
        found[question] = dict(zip(study.models, rated, strict=True))
        wins[question] = dict(Counter(pairs))
    done = sum(
        all(len(counted.get((task, question), ())) >= study.votes for question in study.questions)
        for task in study.tasks
    )
    return Score(found, wins, done, len(study.tasks), len({vote.rater for vote in votes}), sorted(inattentive))


def prefers_mosaic(study: Study, vote: Vote) -> bool:
    """Whether this answer shows that its rater does not look."""
    return vote.task in study.checks and vote.winner != study.checks[vote.task].files[0]
