"""The whole export for a trainer: what the command, the dashboard and the service ask for."""

import math
import re
import shlex
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from curation.clips.clip import Stretch
from curation.dataset.copies import note_copy
from curation.dataset.made_from import digest, made_from
from curation.scorers.captions.kinds import CAPTIONS
from curation.storage.store_cache import as_listed
from curation.weights.registry import Choice
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import check_name
from pipelines.catalog.migrations.outside import FIXED, WITHOUT_TEMPLATE
from pipelines.catalog.outputs import RemovalWatch, despite_removals
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.split import TRAIN
from pipelines.export.lengths import Lengths
from pipelines.export.sizes import Size, Sizing
from pipelines.trainers._destination import Destination
from pipelines.trainers._folder_edits import LEAVING, leave_out_deleted
from pipelines.trainers._input_columns import chosen_columns
from pipelines.trainers._notes import notes
from pipelines.trainers._owners import clip_id_of, removed_clips
from pipelines.trainers._piece_captions import roles_for
from pipelines.trainers._template import OF_MODEL, Template
from pipelines.trainers.captions import captioner, generated_kind
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.option_error import OptionError
from pipelines.trainers.plan import ExportPlan, Fixed, FixedFile, NothingKept, plan
from pipelines.trainers.target import MODELS, Model, Trainer
from pipelines.trainers.write import Record, Written, open_folder, write

EXACT = "exact"
"""In place of a number of sizes: all clips have the one that is given."""
_FILE = re.compile(r"(?P<width>\d+)x(?P<height>\d+)x(?P<frames>\d+)/(?P<stem>[^-]+(-crop\w+)?)-(?P<start>\d+)")


@dataclass(frozen=True)
class Order:
    """An export that is wanted. Where a choice is None, it is made to fit the data set."""

    trainer: str
    decision: str = "default"
    model: str | None = None
    caption: str | None = None
    """See `pipelines.trainers.captions.captioner`."""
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
    exact_size: Size | None = None
    """(width, height) of every clip, in place of `size`."""
    caption_template: str | None = None
    """A text with `{fields}`, or `model` for the model's ready one."""
    piece_captions: bool | None = None
    """Caption each piece of a clip anew; by default where a template is used."""
    job_models: Callable[[Dataset], Mapping[str, Choice]] | None = None
    """Gives the models of the dataset's job by role, for `piece_captions`: `pipelines.spec.changes.job_models`."""
    max_sizes: int | None = None
    """The number of sizes, for fuller buckets. Clips may then lose up to 45 % of their image in place of 10 %."""
    restore_deleted: bool = False
    """Write the videos again that a person has deleted from the folder."""
    real_size: bool = False
    """Take each clip for as small as its `real_scale` says. A folder keeps this until another size is asked for."""
    columns: Sequence[str] | None = None
    """Further ones for `columns.csv`, by name or pattern; None keeps those that it has."""
    renew: bool = False
    """Write all videos again, and keep no column that `columns` does not name."""


@as_listed()
def preview(dataset: Dataset, order: Order, folder: Path | str | None = None) -> ExportPlan:
    """What the export would hold; nothing is written. In a folder with an earlier export it keeps to the lengths and
    sizes that are there, unless others are asked for.

    Raises:
        DatasetError: the order cannot be met: why, and what to do.
    """
    trainer, model = _trainer(order), model_of(order)
    name = model.name if model else None
    record = open_folder(folder, trainer, name) if folder else Record(trainer.name, name)
    template = _template(order, model)
    if template is None:
        caption = captioner(order.caption, order.trigger)
    else:
        caption = captioner(order.caption) if order.caption != "none" else lambda row: ""
    sizing = _sizing(order, trainer, model, record) if model else None
    open_for_reading(dataset, settled=True)
    state = made_from(dataset.storage, check_name(order.decision))
    try:
        found = plan(
            dataset,
            order.decision,
            model,
            caption,
            lengths=_lengths(order, model),
            split=order.split,
            sizing=sizing,
            template=template,
            known_lengths=_known_lengths(record, model) if model else (),
            fixed=_fixed(record) if sizing and _keeps_sizes(record, sizing) else None,
            reads_masks=trainer.reads_masks and (model is None or model.takes_masks),
        )
    except NothingKept as error:  # after any other error, the corrected command removes those clips
        if removed_clips(dataset).isdisjoint(map(clip_id_of, record.files)):
            raise
        raise DatasetError(f"{error}. {folder} still holds clips of removed videos: delete that folder") from None
    found.clips = [replace(clip, even_motion=order.even_motion) for clip in found.clips]
    found.split = order.split
    if folder:
        _check_same_split(found, record, folder)
    found.renews = order.renew
    found.columns = chosen_columns(dataset, Destination(folder) if folder and not order.renew else None, order.columns)
    if folder and not order.restore_deleted:
        leave_out_deleted(Destination(folder), record.files, found)
    if template and "caption" in template.fields and order.piece_captions is not False:
        _plan_piece_captions(found, dataset, order)
    found.notes = [*notes(found, trainer), *found.notes]
    if model and (trimmed := [str(frames) for frames in order.lengths or () if model.fitting(frames) != frames]):
        found.notes.append(f"--frames {','.join(trimmed)}: shortened to {model.frame_step}n+1, as {trainer.name} would")
    found.choices = _typed_choices(order, found)
    found.made_from = state | {"choices": _choices(order, found)}
    return found


def _typed_choices(order: Order, found: ExportPlan) -> dict[str, str]:
    """Return the choices that an order makes, as texts. The path of a list of captions is left out."""
    size = order.exact_size or order.size
    choices = {
        "size": size and "x".join(map(str, size)),
        "sizes": EXACT if order.exact_size else order.max_sizes,
        "frames": order.lengths and ",".join(map(str, order.lengths)),
        "caption": order.caption if order.caption in (*CAPTIONS, "none") else None,
        "trigger": order.trigger,
        "template": order.caption_template,
        "piece_captions": "on" if order.piece_captions or any(clip.anew for clip in found.clips) else None,
        "even_motion": "on" if order.even_motion else None,
        "batch_size": order.batch_size,
    }
    return {name: str(value) for name, value in choices.items() if value not in (None, "", ())}


def _choices(order: Order, found: ExportPlan) -> str:
    """Hash what an order has come to, so that a length counts the same whether it was typed or chosen to fit."""
    captions = order.caption, order.trigger, order.caption_template, any(clip.anew for clip in found.clips)
    clips = order.split, found.lengths, str(found.sizing or order.size), order.even_motion
    return digest(order.decision, _trainer(order).batch_size, captions, clips)


def _check_same_split(found: ExportPlan, record: Record, folder: Path | str) -> None:
    """One split would replace the other. A folder that does not name its split is known by its clips."""
    there = record.split
    if not there:
        has_some = not set(map(clip_id_of, record.files)).isdisjoint(clip.row["clip_id"] for clip in found.clips)
        there = found.split if has_some else TRAIN
    if record.files and there != found.split:
        raise DatasetError(f"{folder} holds the split {there}: give {found.split} another folder")


def export_for(
    dataset: Dataset,
    order: Order,
    folder: Path | str,
    show: Callable[[int, int], None] = lambda *_: None,
    planned: ExportPlan | None = None,
) -> tuple[ExportPlan, Written]:
    """Write the export into a folder or URL. Raises what `preview` and `write` raise.

    A takedown stops it. It then waits for that, and plans its work again.

    Args:
        planned: what `preview` gave for this order and folder. It is used unless the dataset's clips have changed.
    """
    storage = dataset.storage

    def attempt() -> tuple[ExportPlan, Written]:
        watch = RemovalWatch(storage)
        found = planned
        if found is None or found.made_from["clips"] != made_from(storage, order.decision)["clips"]:
            found = preview(dataset, order, folder)
        note_copy(storage, folder, "export")
        return found, write(found, dataset, _trainer(order), folder, show, watch)

    return despite_removals(storage, attempt)


def model_of(order: Order) -> Model | None:
    """The model whose rate, lengths and sizes the clips get; None: they stay as they were cut. Raises DatasetError."""
    trainer = TRAINERS[order.trainer]
    try:
        return trainer.model(order.model)
    except KeyError:
        names = ", ".join(each.name for each in trainer.models)
        raise OptionError("--model", f"{trainer.name} does not train {order.model}; it trains: {names}") from None


def place(dataset: Dataset, order: Order) -> Path:
    """The folder of an export for which none is named: one in the dataset for each decision, trainer, model and split.

    Raises:
        DatasetError: no decision can have that name, or the data set is not on this machine, where trainers look.
    """
    check_name(order.decision)
    if not dataset.storage.is_local:
        command = shlex.join(["clipmill", "export", str(dataset), "--decision", order.decision, "--for", order.trainer])
        raise DatasetError(f"{dataset} is not a folder of this machine; where you train, run: {command} -o FOLDER")
    model = model_of(order)
    name = f"{order.trainer}-{model.name if model else 'as-cut'}"
    if order.split != TRAIN:
        name += f"-{check_name(order.split)}"
    return dataset.storage.local(f"exports/{order.decision}/{name}")


def _trainer(order: Order) -> Trainer:
    """The trainer, at the order's batch size."""
    trainer = TRAINERS[order.trainer]
    if order.batch_size is None:
        return trainer
    if trainer.batch_size is None:
        names = ", ".join(name for name, each in TRAINERS.items() if each.batch_size)
        raise OptionError("--batch-size", f"it is only for {names}; set it in the configuration of {trainer.name}")
    return trainer.at_batch_size(order.batch_size)


def _template(order: Order, model: Model | None) -> Template | None:
    """None for the caption with the trigger word before it."""
    text = order.caption_template
    if text is None and model and model.name not in WITHOUT_TEMPLATE:
        text = OF_MODEL
    if text is None and order.piece_captions:
        text = "{caption}"
    if text is None:
        return None
    return Template(text, model, order.trigger, needs_content=not (order.caption == "none" and order.trigger.strip()))


def _plan_piece_captions(found: ExportPlan, dataset: Dataset, order: Order) -> None:
    """Mark the clips with a generated caption and a piece that it may not fit, if the job has the model for it."""
    kinds = {
        place: kind
        for place, clip in enumerate(found.clips)
        if (kind := generated_kind(order.caption, clip.row))
        and not all(piece.is_whole for piece in clip.pieces(found.model))
    }
    choices = order.job_models(dataset) if kinds and order.job_models else {}
    roles = {kind: roles_for(kind, choices) for kind in set(kinds.values())}
    found.captioners = {role: choices[role] for needed in roles.values() for role in needed}
    for place, kind in kinds.items():
        if roles[kind]:
            found.clips[place] = replace(found.clips[place], anew=kind)
    if order.piece_captions and kinds and not found.captioners:
        raise OptionError("--piece-captions", "the dataset's job has no captioner; see models.roles in its job.yaml")


def _sizing(order: Order, trainer: Trainer, model: Model, record: Record) -> Sizing:
    """What is asked, else the size that the folder was written with."""
    if order.max_sizes is not None and (order.max_sizes < 0 or order.exact_size is not None):
        raise DatasetError("--max-sizes takes a number from 0 up, and does not go with --exact-size")
    step = model.size_step_px
    if order.size is not None and math.prod(order.size) < step * step:
        raise OptionError(
            "--size", f"the size is too small: {order.trainer} takes at least {step}x{step} for {model.name}"
        )
    if order.exact_size is not None:
        if order.size is not None:
            raise DatasetError("give --size or --exact-size, not both")
        if any(side < step or side % step for side in order.exact_size):
            near = "x".join(str(max(step, side // step * step)) for side in order.exact_size)
            raise OptionError("--exact-size", f"{order.trainer} takes multiples of {step} for {model.name}: try {near}")
        return Sizing(order.exact_size, exact=True, full_buckets=trainer.full_buckets, real=order.real_size)
    earlier = Sizing.parse(record.sizing) if record.files and record.sizing else Sizing(model.size)
    stays_exact = earlier.exact and order.size is None and order.max_sizes is None
    is_real = order.real_size or (earlier.real and order.size is None)
    most = earlier.most if order.max_sizes is None else order.max_sizes or None
    asked = Sizing(order.size or earlier.size, stays_exact, most, trainer.full_buckets, real=is_real)
    return replace(asked, placed=_placed(record)) if _keeps_sizes(record, asked) else asked


def _keeps_sizes(record: Record, asked: Sizing) -> bool:
    """Whether the folder's sizes are what is asked for. If it has not recorded that, they must only fit."""
    if record.sizing:
        return str(asked) == record.sizing
    fits = all(math.prod(bucket[:2]) <= math.prod(asked.size) for bucket in record.buckets)
    return fits and not (asked.exact or asked.most or asked.real)


def _placed(record: Record) -> dict[str, Size]:
    """`Sizing.placed`."""
    names = map(_FILE.match, record.files)
    return {found["stem"]: (int(found["width"]), int(found["height"])) for found in names if found}


def _fixed(record: Record) -> Fixed:
    files = defaultdict(list)
    for name, file in record.files.items():
        if FIXED in file and LEAVING not in file and (found := _FILE.match(name)):
            width, height, frames, start = map(int, found.group("width", "height", "frames", "start"))
            files[clip_id_of(name)].append(FixedFile(found["stem"], (width, height), Stretch(start, frames)))
    return files


def _known_lengths(record: Record, model: Model) -> Lengths:
    """Those of a folder, as the trainer would trim them."""
    used = {max(model.fitting(bucket.frames), model.frame_step + 1) for bucket in record.buckets}
    return tuple(sorted(used.union(record.lengths)))


def _lengths(order: Order, model: Model | None) -> Lengths | None:
    """The lengths that are asked for, if the model takes them."""
    conversions = (order.lengths, order.size, order.exact_size, order.max_sizes)
    if all(each is None for each in conversions) and not (order.even_motion or order.real_size):
        return None
    if model is None:
        raise OptionError("--model", f"{order.trainer} copies clips as they were cut; name a model to convert them")
    published = next(each for each in MODELS if each.name == model.name)  # a trainer may take fewer lengths
    for frames in order.lengths or ():
        if model.only_lengths and frames not in model.only_lengths:
            raise OptionError(
                "--frames",
                f"{model.name} takes clips of {model.frame_step}n+{model.extra_frames} frames, not of {frames}: "
                f"with {order.trainer}, choose from {', '.join(map(str, model.only_lengths))}",
            )
        if model.fitting(frames) <= 1 or published.fitting(frames) != frames:
            near = max(model.fitting(frames), model.frame_step + 1)
            raise OptionError(
                "--frames",
                f"{model.name} takes clips of {model.frame_step}n+1 frames, not of {frames}: try {near} or "
                f"{near + model.frame_step}",
            )
    return tuple(sorted({model.fitting(frames) for frames in order.lengths or ()})) or None
