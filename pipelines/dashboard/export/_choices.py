"""The page's form, and the order and the command that it stands for."""

import re
import shlex
from contextlib import suppress
from pathlib import Path

from pydantic import BaseModel

from curation.scorers.captions.kinds import CAPTIONS
from curation.stored_records import NewerFormat, parse_record
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import check_name
from pipelines.catalog.verdicts.split import TRAIN
from pipelines.export.sizes import Size
from pipelines.spec.changes import job_models
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.option_error import OptionError
from pipelines.trainers.run import EXACT, Order, place
from pipelines.trainers.write import RECORD, Record

AS_NEEDED = "0"
FIELDS = {
    "--for": ("trainer", "Trainer"),
    "--model": ("model", "Model"),
    "--size": ("size", "Size"),
    "--exact-size": ("size", "Size"),
    "--max-sizes": ("sizes", "Number of sizes"),
    "--frames": ("frames", "Frames"),
    "--caption": ("caption", "Captions"),
    "--trigger": ("trigger", "Trigger word"),
    "--caption-template": ("template", "Template"),
    "--piece-captions": ("piece_captions", "Caption each piece anew"),
    "--batch-size": ("batch_size", "Batch size"),
    "-o": ("folder", "Folder"),
}
"""The name and the label of each option's field."""


class Choices(BaseModel):
    """The fields as they are typed. An empty one is chosen to fit the dataset."""

    decision: str = "default"
    trainer: str = "musubi-tuner"
    model: str = ""
    size: str = ""
    sizes: str = ""
    """The most sizes, `EXACT` or `AS_NEEDED`; empty for those of the folder."""
    frames: str = ""
    caption: str = ""
    trigger: str = ""
    template: str = ""
    piece_captions: bool = False
    """Off unless asked for, as the page cannot show a caption that is not yet written."""
    even_motion: bool = False
    batch_size: str = ""
    split: str = "train"
    folder: str = ""

    def order(self) -> Order:
        """Raises OptionError."""
        if self.trainer not in TRAINERS:
            raise OptionError("--for", f"choose one of {', '.join(TRAINERS)}")
        if self.caption not in ("", "none", *CAPTIONS):  # a command also takes a file; a page must not read one
            raise OptionError("--caption", f"choose one of {', '.join(CAPTIONS)} or none")
        size, is_exact = _size(self.size), self.sizes == EXACT
        if is_exact and size is None:
            raise OptionError("--size", "give the width and height that every clip is cropped to, as in 832x480")
        return Order(
            self.trainer,
            self.decision,
            model=self.model or None,
            caption=self.caption or None,
            trigger=self.trigger.strip(),
            lengths=tuple(_number("--frames", each) for each in self.frames.replace(",", " ").split()) or None,
            size=None if is_exact else size,
            exact_size=size if is_exact else None,
            max_sizes=None if is_exact else _max_sizes(self.sizes),
            even_motion=self.even_motion,
            batch_size=_number("--batch-size", self.batch_size) if self.batch_size.strip() else None,
            split=self.split,
            caption_template=self.template.strip() or None,
            piece_captions=self.piece_captions,
            job_models=job_models,
        )

    def destination(self, dataset: Dataset, order: Order, any_folder: bool) -> Path:
        """The folder that is typed, or the usual one in the dataset. Raises DatasetError."""
        typed = self.folder.strip()
        if not typed:
            return place(dataset, order)
        if not any_folder:
            raise OptionError("-o", "this dashboard writes only into the dataset; run the command for another folder")
        if "://" in typed or "::" in typed:
            raise OptionError("-o", "give a path on this machine; the command also writes to a URL")
        try:
            return Path(typed).expanduser().resolve()
        except (RuntimeError, ValueError) as error:
            raise OptionError("-o", str(error)) from None


def last_written(dataset: Dataset, decision: str) -> dict[str, str]:
    """Return the form of the decision's latest export in the dataset. Without one, it has another's trigger word."""
    if own := _latest(dataset, check_name(decision)):
        split = "" if own.split == TRAIN else own.split
        return {"trainer": own.trainer, "model": own.model or "", "split": split, **(own.choices or {})}
    other = _latest(dataset, "*")
    return {"trigger": other.choices.get("trigger", "")} if other and other.choices else {}


def _latest(dataset: Dataset, decisions: str) -> Record | None:
    if not dataset.storage.is_local:
        return None
    with suppress(OSError, ValueError, NewerFormat):  # there is none, or its plan will say what is wrong with it
        path = max(
            dataset.storage.local("exports").glob(f"{decisions}/*/{RECORD}"), key=lambda each: each.stat().st_mtime
        )
        return parse_record(Record, path.read_bytes(), RECORD, key="version")
    return None


def command(dataset: Dataset, order: Order, folder: Path | str, has_template: bool) -> str:
    """The command that writes the same export."""
    options = {
        "--decision": order.decision if order.decision != "default" else None,
        "--for": order.trainer,
        "--model": order.model,
        "--size": order.size and "x".join(map(str, order.size)),
        "--exact-size": order.exact_size and "x".join(map(str, order.exact_size)),
        "--max-sizes": None if order.max_sizes is None else str(order.max_sizes),
        "--frames": order.lengths and ",".join(map(str, order.lengths)),
        "--caption": order.caption,
        "--trigger": order.trigger,
        "--caption-template": order.caption_template,
        "--batch-size": order.batch_size,
        "--split": order.split if order.split != "train" else None,
    }
    words = ["clipmill", "export", dataset.storage.uri]
    for option, value in options.items():
        if value:
            words += [option, str(value)]
    if has_template:
        words.append("--piece-captions" if order.piece_captions else "--no-piece-captions")
    if order.even_motion:
        words.append("--even-motion")
    return shlex.join([*words, "-o", str(folder)])


def _number(option: str, text: str) -> int:
    if not re.fullmatch(r"[1-9][0-9]{0,5}", text.strip()):
        raise OptionError(option, f"{text!r} is not a whole number from 1 up")
    return int(text)


def _max_sizes(text: str) -> int | None:
    if text == AS_NEEDED:
        return 0
    return _number("--max-sizes", text) if text else None


def _size(text: str) -> Size | None:
    if not text.strip():
        return None
    found = re.fullmatch(r"\s*([1-9][0-9]{0,4})\s*[xX×]\s*([1-9][0-9]{0,4})\s*", text)
    if found is None:
        raise OptionError("--size", f"give width and height, as in 832x480, not {text!r}")
    return int(found[1]), int(found[2])
