"""The page's form, and the order and the command that it stands for."""

import re
import shlex
from pathlib import Path

from pydantic import BaseModel

from curation.scorers.captions.kinds import CAPTIONS
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.spec.changes import job_models
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import Order, place
from pipelines.trainers.sizes import Size

EXACT, AS_NEEDED = "exact", "0"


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
        """Raises DatasetError, naming the field."""
        if self.trainer not in TRAINERS:
            raise DatasetError(f"Trainer: choose one of {', '.join(TRAINERS)}")
        if self.caption not in ("", "none", *CAPTIONS):  # a command also takes a file; a page must not read one
            raise DatasetError(f"Captions: choose one of {', '.join(CAPTIONS)} or none")
        size, is_exact = _size(self.size), self.sizes == EXACT
        if is_exact and size is None:
            raise DatasetError("Size: give the width and height that every clip is cropped to, as in 832x480")
        return Order(
            self.trainer,
            self.decision,
            model=self.model or None,
            caption=self.caption or None,
            trigger=self.trigger.strip(),
            lengths=tuple(_number("Frames", each) for each in self.frames.replace(",", " ").split()) or None,
            size=None if is_exact else size,
            exact_size=size if is_exact else None,
            max_sizes=None if is_exact else _max_sizes(self.sizes),
            even_motion=self.even_motion,
            batch_size=_number("Batch size", self.batch_size) if self.batch_size.strip() else None,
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
            raise DatasetError(
                "Folder: this dashboard writes only into the dataset; run the command for another folder"
            )
        if "://" in typed or "::" in typed:
            raise DatasetError("Folder: give a path on this machine; the command also writes to a URL")
        try:
            return Path(typed).expanduser().resolve()
        except (RuntimeError, ValueError) as error:
            raise DatasetError(f"Folder: {error}") from None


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


def _number(field: str, text: str) -> int:
    if not re.fullmatch(r"[1-9][0-9]{0,5}", text.strip()):
        raise DatasetError(f"{field}: {text!r} is not a whole number from 1 up")
    return int(text)


def _max_sizes(text: str) -> int | None:
    if text == AS_NEEDED:
        return 0
    return _number("Number of sizes", text) if text else None


def _size(text: str) -> Size | None:
    if not text.strip():
        return None
    found = re.fullmatch(r"\s*([1-9][0-9]{0,4})\s*[xX×]\s*([1-9][0-9]{0,4})\s*", text)
    if found is None:
        raise DatasetError(f"Size: give width and height, as in 832x480, not {text!r}")
    return int(found[1]), int(found[2])
