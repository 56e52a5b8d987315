"""The whole export for a trainer: what the command, the dashboard and the service ask for."""

import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decide import DatasetError, check_name
from pipelines.export.trainers._notes import notes
from pipelines.export.trainers.all import TRAINERS
from pipelines.export.trainers.captions import captioner
from pipelines.export.trainers.lengths import Lengths
from pipelines.export.trainers.locations import remember
from pipelines.export.trainers.plan import Plan, plan
from pipelines.export.trainers.sizes import Size
from pipelines.export.trainers.target import Model, Trainer
from pipelines.export.trainers.write import Written, open_folder, write


@dataclass(frozen=True)
class Order:
    """An export that is wanted. Where a choice is None, it is made to fit the data set."""

    trainer: str
    decision: str = "default"
    model: str | None = None
    caption: str | None = None
    """See `pipelines.export.trainers.captions.captioner`."""
    trigger: str = ""
    lengths: Lengths | None = None
    """In frames."""
    size: Size | None = None
    """(width, height) whose area no clip exceeds."""
    even_motion: bool = False
    """Interpolate frames where the model's frame rate would make a clip judder."""
    batch_size: int | None = None
    """Clips per optimizer step, for a trainer that stops on a smaller bucket."""
    split: str = "train"
    """Of a decision with a validation split."""


def preview(dataset: Dataset, order: Order, folder: Path | str | None = None) -> Plan:
    """What the export would hold; nothing is written. In a folder with an earlier export it keeps to the lengths and
    sizes that are there, unless others are asked for.

    Raises:
        DatasetError: the order cannot be met: why, and what to do.
    """
    trainer, model = _trainer(order), model_of(order)
    known = open_folder(folder, trainer, model.name if model else None).buckets if folder else []
    caption = captioner(order.caption, order.trigger)
    found = plan(
        dataset,
        order.decision,
        model,
        caption,
        lengths=_lengths(order, model),
        size=order.size,
        known=known,
        split=order.split,
    )
    found.clips = [
        replace(clip, even_motion=order.even_motion, silent=trainer.needs_audio and not clip.row["has_audio"])
        for clip in found.clips
    ]
    found.notes = [*notes(found, trainer.batch_size), *found.notes]
    return found


def export_for(
    dataset: Dataset, order: Order, folder: Path | str, show: Callable[[int, int], None] = lambda *_: None
) -> tuple[Plan, Written]:
    """Write the export into a folder or URL. Raises what `preview` and `write` raise."""
    planned = preview(dataset, order, folder)
    remember(dataset, folder)
    return planned, write(planned, dataset, _trainer(order), folder, show)


def model_of(order: Order) -> Model | None:
    """The model whose rate, lengths and sizes the clips get; None: they stay as they were cut. Raises DatasetError."""
    trainer = TRAINERS[order.trainer]
    try:
        return trainer.model(order.model)
    except KeyError:
        names = ", ".join(each.name for each in trainer.models)
        raise DatasetError(f"{trainer.name} does not train {order.model}; it trains: {names}") from None


def place(dataset: Dataset, order: Order) -> Path:
    """The folder of an export for which none is named: one for each decision, trainer and model, in the data set's own.

    Raises:
        DatasetError: no decision can have that name, or the data set is not on this machine, where trainers look.
    """
    check_name(order.decision)
    if not dataset.storage.is_local:
        command = shlex.join(["clipmill", "export", str(dataset), "--decision", order.decision, "--for", order.trainer])
        raise DatasetError(f"{dataset} is not a folder of this machine; where you train, run: {command} -o FOLDER")
    model = model_of(order)
    return dataset.storage.local(f"exports/{order.decision}/{order.trainer}-{model.name if model else 'as-cut'}")


def _trainer(order: Order) -> Trainer:
    """The trainer, at the order's batch size."""
    trainer = TRAINERS[order.trainer]
    if order.batch_size is None:
        return trainer
    if trainer.batch_size is None:
        names = ", ".join(name for name, each in TRAINERS.items() if each.batch_size)
        raise DatasetError(f"--batch-size is only for {names}; set it in the configuration of {trainer.name}")
    configure: Callable[..., Mapping[str, str]] = trainer.configure
    return replace(trainer, batch_size=order.batch_size, configure=partial(configure, batch_size=order.batch_size))


def _lengths(order: Order, model: Model | None) -> Lengths | None:
    """The lengths that are asked for, if the model takes them."""
    if order.lengths is None and order.size is None and not order.even_motion:
        return None
    if model is None:
        raise DatasetError(f"{order.trainer} copies clips as they were cut; name a model (--model) to convert them")
    for frames in order.lengths or ():
        if frames <= 1 or model.fitting(frames) != frames:
            near = max(model.fitting(frames), model.frame_step + 1)
            raise DatasetError(
                f"{model.name} takes clips of {model.frame_step}n+1 frames, not of {frames}: try {near} or "
                f"{near + model.frame_step}"
            )
    return tuple(sorted(set(order.lengths or ()))) or None
