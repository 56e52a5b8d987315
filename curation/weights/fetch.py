"""Downloads missing weights before work starts, with a progress bar. Never installs a package."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path

from rich.filesize import decimal

from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import Choice, check, is_present
from curation.weights.remote import HubWeights, UrlWeights

_SMALL_BYTES = 100_000_000
_PATIENCE_S = 3.0  # with the hub, for weights that a job can do without
_KEYS = {"text": "scores.text", "checks": "scores.checks"}


def fetch_missing(choices: Mapping[str, Choice]) -> list[str]:
    """Download what a job lacks. Returns one line for each model that it cannot have, with what to do about it."""
    missing: dict[UrlWeights | HubWeights, list[str]] = {}
    for role, choice in choices.items():
        for each in choice.weights:
            if isinstance(each, UrlWeights | HubWeights) and not _offline() and not is_present(each):
                missing.setdefault(each, []).append(role)
    waiting = {role for roles in missing.values() for role in roles}
    if not missing or any(report.problem for report in check(choices) if report.role not in waiting):
        return []  # the job will be refused whatever is downloaded
    problems: list[str] = []
    for each in sorted(missing, key=lambda weights: weights.about_bytes or 0):
        if problems and (each.about_bytes or 0) > _SMALL_BYTES:
            break  # nobody should wait for gigabytes to learn that the job cannot start
        try:
            fetched(each)
        except WeightsUnavailable as error:
            keys = [_KEYS.get(role, f"models.roles.{role}") for role in missing[each]]
            name, off = choices[missing[each][0]].implementation.name, " ".join(f"--set {key}=off" for key in keys)
            problems.append(f"{keys[0]}: {name}: {error}; or leave it out with {off}")
    return problems


def fetched(weights: UrlWeights | HubWeights) -> Path:
    """The checked path, after downloading if necessary. Raises WeightsUnavailable."""
    if not _offline() and not is_present(weights):
        size = f" ({decimal(weights.about_bytes)}, {weights.licence})" if weights.about_bytes else ""
        print(f"downloading {weights.repo if isinstance(weights, HubWeights) else weights.url}{size}", file=sys.stderr)
        download(weights)
    return weights.path()


def is_at_hand(weights: HubWeights) -> bool:
    """Whether they are here, after a download if the hub answers at once."""
    if not is_present(weights) and not _offline() and _hub_answers(weights):
        try:
            fetched(weights)
        except WeightsUnavailable as error:
            print(error, file=sys.stderr)
    return is_present(weights)


def _hub_answers(weights: HubWeights) -> bool:
    """One request: a download would try again and again."""
    from huggingface_hub import get_hf_file_metadata, hf_hub_url

    try:
        get_hf_file_metadata(hf_hub_url(weights.repo, weights.files[0], revision=weights.revision), timeout=_PATIENCE_S)
    except Exception:  # the hub's own, and those of whichever HTTP library it uses
        return False
    return True


def download(weights: UrlWeights | HubWeights) -> None:
    """With a progress bar on standard error. Raises WeightsUnavailable."""
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

    if isinstance(weights, HubWeights):
        weights.pull()  # the hub's client draws its own
        return
    columns = (TextColumn(weights.file), BarColumn(), DownloadColumn(), TransferSpeedColumn())
    with Progress(*columns, console=Console(stderr=True)) as bars:
        task = bars.add_task(weights.file, total=weights.about_bytes, visible=False)
        weights.pull(lambda done, total: bars.update(task, completed=done, total=total, visible=True))


def _offline() -> bool:
    """The hub's switch stops downloads from other publishers too."""
    return os.environ.get("HF_HUB_OFFLINE", "").upper() in ("1", "ON", "YES", "TRUE")
