"""README.md beside the shards: a dataset card in the Hugging Face form, of the clips that the shards hold.

The card ends with a hash of its own text. One that a person has edited is left alone, and the new one is written
beside it.
"""

import hashlib
import html
import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import batched, pairwise
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import yaml

from curation.clips.mask import MASK
from curation.data_files import read_yaml
from curation.dataset.schema import BY_HAND, CLIPS, scores_of
from curation.dataset.shard_listing import inside, shard_id, version_of
from curation.fetch.content_credentials import SOURCE_TYPE
from curation.rules import presets
from curation.rules.columns import BUILT_IN
from curation.rules.repairs import masks_overlays
from curation.storage.arrow_memory import arrow_file
from curation.storage.storage import Storage
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.audit import Audit, audit_lines
from pipelines.catalog.decisions.tiers import tier_of
from pipelines.catalog.inputs import read_job_inputs
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.parts import ClipPart
from pipelines.catalog.statistics.filters import recorded_filters
from pipelines.catalog.verdicts.split import SPLITS, TRAIN
from pipelines.catalog.words import formatting
from pipelines.export.shards._contents import Contents, by_license, by_model, by_source_type, totals
from pipelines.export.shards._kept_files import connected, exported_schema, rows_of
from pipelines.export.shards.buckets import recorded_buckets
from pipelines.export.shards.keys import recorded_keys
from pipelines.export.shards.layout import placed_among, shard_numbers
from pipelines.export.shards.video_format import has_header_crops

CARD, BESIDE = NAMES = ("README.md", "README.clipmill.md")
_DUMPER = getattr(yaml, "CSafeDumper", yaml.SafeDumper)  # the header can name hundreds of columns
_FILTERS = "## Filters"
_AUDIT = "## Audit\n\nManual answers about random samples, with 95 % intervals, as of the last export."
_CROPPED = "(`crop: auto`)"
_HEADER_CROPS = (
    "Clips may be cropped only in their headers (`header_crop` in the `.json`). **The cropped pixels, such as logos "
    "and subtitles, are still in these files.** Decode them on a CPU: GPU decoders may ignore the crop."
)
_MOST_LICENSES = 50
_MOST_VALUES = 10
_LENGTHS_S = (2, 4, 8, 16, 32)
_DISTRIBUTED = ["width", "height", "rate_fps", "duration_s"]
_CUT_FOR_BUCKETS = "Durations in total are from before each clip was cut to the length of its bucket."
_TIERS = "## Tier"
_ADDED_KEYS = {
    "duration_s": "length of the clip",
    "caption": "the text of the .txt file",
    "caption_edited": "a manual or imported caption, which replaces the others",
    "transcript_edited": "a manual transcript, which replaces the model's",
    "decision": "the saved filters that kept the clip",
    "crop_box": "left, top, width and height of the clip in the video's frame, in pixels",
    "header_crop": "whether the cropped pixels are still in the file",
    "shard_format": "the codec, size and rate that the export asked for",
    MASK: "boxes of remaining overlays, to leave out of the loss",
}
_SHARDS_AT_ONCE = 256
_SIZES = ("n<1K", "1K<n<10K", "10K<n<100K", "100K<n<1M", "1M<n<10M", "10M<n<100M", "100M<n<1B", "1B<n<10B")
_HUB_LICENSES = re.compile(r"cc-by(-nc)?(-sa|-nd)?-4\.0|cc-by(-nc|-sa|-nc-sa|-nc-nd)?-3\.0|cc0-1\.0|apache-2\.0|mit")
"""The Hub refuses a card with a license that it does not list, so any other becomes `other`."""


def exported_clips(storage: Storage, name: str) -> Iterator[pa.Table]:
    """`clip_id` and `split` of the clips in shards/NAME, a few shards at a time; at least one table."""
    for split in [each for each in SPLITS if storage.list(f"shards/{name}/{each}")] or [""]:
        folder = f"shards/{name}/{split}".rstrip("/")
        shards = shard_numbers(storage, folder)
        for start in range(0, max(1, len(shards)), _SHARDS_AT_ONCE):
            ids = placed_among(storage, folder, shards[start : start + _SHARDS_AT_ONCE])["clip_id"]
            yield pa.table({"clip_id": ids, "split": pa.repeat(split, len(ids))})


def renew_card(dataset: Dataset, name: str, exported: Iterable[tuple[ClipPart, pa.Table]]) -> None:
    """`write_card_of` what the shards hold now. `exported`: each part with its rows of `exported_clips`."""
    edits, contents = Edits(dataset).refresh(), dict[str, list[Contents]]()
    edited = edits.captions(), edits.transcripts()
    trims = _is_cropped(dataset.storage, name)
    for part, rows in exported:
        for split in pc.unique(rows["split"]).to_pylist():
            with connected(rows_of(part, rows.filter(pc.field("split") == split)["clip_id"]), edited) as con:
                contents.setdefault(split, []).append(Contents.of(con, trims=trims))
    write_card_of(dataset.storage, name, exported_schema(dataset.clip_schema(), edited), contents, None)


def _is_cropped(storage: Storage, name: str) -> bool:
    """Whether the card says that the shards were made with `crop: auto`. The decision may have changed since."""
    cards = (f"shards/{name}/{each}" for each in NAMES)
    return any(_CROPPED.encode() in storage.read(card) for card in cards if storage.exists(card))


def write_card_of(
    storage: Storage,
    name: str,
    schema: pa.Schema,
    contents: Mapping[str, Sequence[Contents]],
    decision: dict[str, Any] | None,
) -> None:
    """Describe shards/NAME. `contents`: by split, "" without splits. Without `decision`, its filters stay."""
    folder = f"shards/{name}"
    texts = {
        each: storage.read(f"{folder}/{each}").decode(errors="replace")
        for each in NAMES
        if storage.exists(f"{folder}/{each}")
    }
    target = CARD if CARD not in texts or texts[CARD] == _signed(texts[CARD].rpartition("<!--")[0]) else BESIDE
    if decision is None and not texts:
        return
    filled = {split: found for split, parts in sorted(contents.items()) if (found := totals(parts))[0]}
    if not filled:
        storage.remove(f"{folder}/{target}")
        storage.remove(f"{folder}/{OVERRIDE}")
        return
    version = stored_version(storage, folder, filled)
    keys = recorded_keys(storage, name).fields(schema)
    loading = loader_config(version, {split or TRAIN: split and f"{split}/" for split in filled}, keys)
    if target == CARD:
        storage.remove(f"{folder}/{OVERRIDE}")
    else:
        storage.write(f"{folder}/{OVERRIDE}", override_of(texts[CARD], loading))
    if decision is None and target not in texts:
        return
    filters = (
        _filters(decision, schema) if decision else texts[target].rpartition(_FILTERS)[2].rpartition("<!--")[0].strip()
    )
    if decision and decision.get("crop") == "auto" and has_header_crops(storage, name):
        filters += f"\n\n{_HEADER_CROPS}"
    audit = audit_lines(Audit(Edits(Dataset(storage.uri)), name).result()) if decision else []
    if audit:
        filters += f"\n\n{_AUDIT}\n\n" + "\n".join(f"- {_cell(line)}" for line in audit)
    splits = [(split or TRAIN, *found) for split, found in filled.items()]
    everything = [part for parts in contents.values() for part in parts]
    licenses, models = by_license(everything), by_model(everything, schema.names)
    about: dict[str, Any] = {"pretty_name": name, "tags": ["video", "webdataset", "clipmill"]}
    if any(each for each, *_ in licenses):
        about["license"] = sorted({_hub_license(each) for each, *_ in licenses})
    about["task_categories"] = ["text-to-video", "image-to-video"]
    about["size_categories"] = [_SIZES[max(0, len(str(sum(row[1] for row in splits))) - 3)]]
    header = yaml.dump(about | loading, Dumper=_DUMPER, sort_keys=False, default_flow_style=None, allow_unicode=True)
    sections = [
        f"---\n{header}---",
        f"# {name}",
        "Single-shot video clips, curated with Clipmill. In these WebDataset shards each clip is an `.mp4` file, a "
        "`.json` file with its origin, scores and captions, and a `.txt` file with one caption, which can be empty.",
        f"Version: `{version}`",
        _table(("Split", *_TOTALS), map(_totals, splits)),
        *([_CUT_FOR_BUCKETS] if recorded_buckets(storage, folder) else []),
        '```python\nfrom datasets import load_dataset\n\nclips = load_dataset("THIS_FOLDER", streaming=True)\n```',
        "Reading a row decodes its video, which needs `torchcodec`. With `.decode(False)`, a split gives bytes.",
        "## Sizes, lengths and rates",
        *_distributions(storage, folder, filled),
        *_tier(decision, texts.get(target, "")),
        "## Licenses",
        *_licenses(licenses),
        *_source_types(by_source_type(everything)),
        "## Models",
        "Scores and captions were computed by these models and methods, and can be wrong.",
        _table(("Model", "Columns"), ((model, ", ".join(names)) for model, names in sorted(models.items()))),
        "## Columns",
        "The keys of each clip's `.json`. Sizes and times are those of the clip in the shards.",
        _table(("Key", "Unit", "Meaning"), _meanings(keys)),
        _FILTERS,
        filters,
    ]
    text = read_job_inputs(storage).without_folders(without_secrets("\n\n".join(sections)))
    storage.write(f"{folder}/{target}", _signed(text + "\n\n").encode())
    if target == CARD:
        storage.remove(f"{folder}/{BESIDE}")


def _distributions(storage: Storage, export: str, splits: Iterable[str]) -> list[str]:
    """Return a table each of the sizes, lengths and rates that the shards' indexes state."""

    def read(name: str) -> pa.Table:
        return pq.ParquetFile(arrow_file(storage.read(name))).read(_DISTRIBUTED, use_threads=False)

    sizes, lengths, rates = Counter[str](), Counter[int](), Counter[str]()
    for names in batched(_index_files(storage, export, splits), _SHARDS_AT_ONCE, strict=False):
        try:
            clips = pa.concat_tables(storage.each(read, names), promote_options="default").select(_DISTRIBUTED)
        except KeyError, ValueError:  # of an early release, or damaged
            return ["Export again to list them."]
        for row in clips.group_by(["width", "height", "rate_fps"]).aggregate([([], "count_all")]).to_pylist():
            sizes[f"{row['width']}x{row['height']}"] += row["count_all"]
            rates[f"{row['rate_fps'] or 0:.4g}"] += row["count_all"]
        lengths.update(np.searchsorted(_LENGTHS_S, clips["duration_s"].to_numpy(), "right").tolist())
    ranges = [
        f"under {_LENGTHS_S[0]} s",
        *(f"{a} to {b} s" for a, b in pairwise(_LENGTHS_S)),
        f"from {_LENGTHS_S[-1]} s",
    ]
    return [
        _table(("Size", "Clips"), _most_common(sizes)),
        _table(("Length", "Clips"), ((ranges[place], f"{clips:,}") for place, clips in sorted(lengths.items()))),
        _table(("Frames per second", "Clips"), _most_common(rates)),
    ]


def _most_common(counts: Counter[str]) -> list[tuple[str, str]]:
    ordered = sorted(counts.items(), key=lambda each: (-each[1], each[0]))
    rows, others = ordered[:_MOST_VALUES], ordered[_MOST_VALUES:]
    if others:
        rows.append((f"{len(others):,} others", sum(clips for _, clips in others)))
    return [(value, f"{clips:,}") for value, clips in rows]


def _tier(decision: dict[str, Any] | None, former_card: str) -> list[str]:
    """Return the section on the clips' tier, if they are of one. Without `decision`, it stays."""
    if decision is None:
        return re.findall(rf"{_TIERS}\n\n.*?(?=\n\n## )", former_card, re.DOTALL)
    tier = tier_of(decision)
    if tier is None:
        return []
    return [
        _TIERS,
        f"These clips are of the tier `{tier}`, for {presets.TIERS[tier]}. `clean` repairs what it can, and `finetune` "
        "is the part of it about which no score leaves a doubt.",
    ]


def _meanings(keys: Sequence[pa.Field]) -> Iterator[tuple[str, str, str]]:
    scores = {score.column: score for score in BUILT_IN.values()}
    for key in keys:
        about = {name.decode(): text.decode() for name, text in (key.metadata or {}).items()}
        if score := scores.get(key.name):
            about = {"unit": score.unit, "doc": score.doc}
        elif key.name in CLIPS.names:
            about = {name.decode(): text.decode() for name, text in (CLIPS.field(key.name).metadata or {}).items()}
        meaning = _ADDED_KEYS.get(key.name) or about.get("doc", "given with the videos, joined, or a custom score")
        yield key.name, about.get("unit", ""), meaning


def _signed(text: str) -> str:
    return f"{text}<!-- generated by Clipmill, sha256 {hashlib.sha256(text.encode()).hexdigest()[:16]} -->\n"


def _hub_license(text: str | None) -> str:
    if text is None:
        return "unknown"
    name = re.sub(r"^https?://creativecommons\.org/licenses/", "cc-", text.lower())
    name = re.sub(r"[\s_/]+", "-", name).strip("-")
    name = "cc0-1.0" if name == "cc0" else name
    return name if _HUB_LICENSES.fullmatch(name) else "other"


def _licenses(rows: Sequence[tuple[Any, ...]]) -> list[str]:
    if not any(each for each, *_ in rows):
        return ["The input gave no license. Check the rights to the source videos before you share these clips."]
    listed = [_totals((each or "not given", *rest)) for each, *rest in rows[:_MOST_LICENSES]]
    more = [f"And {len(rows) - _MOST_LICENSES} more."] * (len(rows) > _MOST_LICENSES)
    said = "As the input gave them, unverified. Each clip's `.json` has its `license` and `source_uri`."
    return [said, _table(("License", *_TOTALS), listed), *more]


def _source_types(rows: Sequence[tuple[Any, ...]]) -> list[str]:
    if not rows:
        return []
    said = (
        "As the source videos' C2PA manifests declare it, unverified. `trainedAlgorithmicMedia` means generated by a "
        f"model; videos without a manifest can be generated too, and `unknown` ones could not be examined. "
        f"Each clip's `.json` has its `{SOURCE_TYPE}`."
    )
    return ["## Declared origin", said, _table(("Source type", *_TOTALS), map(_totals, rows))]


def _filters(decision: dict[str, Any], schema: pa.Schema) -> str:
    rows = []
    for score, name in recorded_filters(decision, scores_of(schema)).items():
        entry = decision["rules"][score]
        named = (name, f"{entry['clips']['dropped_alone']:,}")
        resolved = {key: value for key, value in entry["resolved"].items() if value != entry["rule"].get(key)}
        if score == BY_HAND.name:
            rows.append((*named, "manual choices", "these override the filters", ""))
        else:
            words = formatting.rule_words(entry["rule"], entry["clips"].get("ranked"))
            words += "; unscored clips are kept" * (entry["rule"].get("on_error") == "keep")
            thresholds = ", ".join(f"{key} {json.dumps(value)}" for key, value in resolved.items())
            rows.append((*named, score, words, thresholds))
    head = ("Filter", "Clips dropped", "Score", "Rule", "Resolved to")
    parts = [_table(head, rows) if rows else "None was applied after scoring."]
    if decision.get("gates"):
        parts.append(f"Gates stopped clips during the job: {_cell(', '.join(decision['gates']))}.")
    if decision.get("crop") == "auto":
        parts.append(f"Bars, logos, subtitles and repeated frames were removed where found {_CROPPED}.")
    if masks_overlays(decision):
        parts.append(f"Some clips still show overlays. Leave the boxes of `{MASK}` in their `.json` out of the loss.")
    return "\n\n".join(parts)


_TOTALS = ("Clips", "Source videos", "Hours", "Duration")


def _totals(row: Sequence[Any]) -> tuple[str, ...]:
    name, clips, sources, seconds = row
    return name, f"{clips:,}", f"{sources:,}", f"{seconds / 3600:,.2f}", formatting.clock(seconds)


def _cell(text: str) -> str:
    """Text from the input, which must neither break the table nor become markup."""
    return re.sub(r"([|*`\[\\])", r"\\\1", html.escape(" ".join(text.split()), quote=False))


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(map(_cell, row))} |" for row in (head, ["---"] * len(head), *rows))


# ----------------------------------------------------------------------------------------------------------------------
# The part of a dataset card that Hugging Face's `datasets` reads: where the shards are, and the types in them.
#
# `load_dataset(FOLDER)` keys its cache by the folder's name and this part, and never looks at the files. So it holds
# the version. Without declared types, those of the first five samples would have to fit all others.

OVERRIDE = ".huggingface.yaml"
"""`datasets` prefers its keys to the card's. It is there only beside a card that a person has edited."""
_INDEX = r"\d+\.index\.parquet"


def loader_config(version: str, splits: Mapping[str, str], keys: Sequence[pa.Field]) -> dict[str, Any]:
    """`configs` and `dataset_info`. `splits`: the path of each within the export, with a final slash unless empty."""
    files = [{"split": name, "path": f"{path}*.tar"} for name, path in splits.items()]
    config = {"config_name": "default", "description": f"content {version}", "data_files": files}
    features = [
        {"name": "mp4", "dtype": "video"},
        {"name": "json", "struct": [{"name": each.name} | _feature(each.type) for each in keys]},
        *({"name": name, "dtype": "string"} for name in ("txt", "__key__", "__url__")),
    ]
    return {"configs": [config], "dataset_info": {"features": features}}


def override_of(edited_card: str, current: dict[str, Any]) -> bytes:
    """`current`, for beside an edited card, whose own `configs` stay but for the hash."""
    (ours,) = current["configs"]
    try:
        theirs = read_yaml(edited_card.split("---\n")[1])["configs"]
        configs = [each | {"description": ours["description"]} for each in theirs]
    except ValueError, LookupError, TypeError:
        configs = [ours]
    return yaml.safe_dump(current | {"configs": configs}, sort_keys=False, default_flow_style=None).encode()


def stored_version(storage: Storage, export: str, splits: Iterable[str]) -> str:
    """Return the version of the shards that an export's folder has now."""
    return version_of(storage.each(lambda name: shard_id(storage.read(name)), _index_files(storage, export, splits)))


def _index_files(storage: Storage, export: str, splits: Iterable[str]) -> list[str]:
    folders = [inside(export, split) for split in splits]
    return [f"{each}/{name}" for each in folders for name in storage.list(each) if re.fullmatch(_INDEX, name)]


def _feature(kind: pa.DataType) -> dict[str, Any]:
    """The type of a column's values once they were JSON."""
    if pa.types.is_list(kind) or pa.types.is_fixed_size_list(kind):
        if pa.types.is_struct(kind.value_type):
            return {"list": [{"name": each.name} | _feature(each.type) for each in kind.value_type]}
        item = _feature(kind.value_type)
        return {"sequence": item.get("dtype", item)}
    if pa.types.is_floating(kind):
        return {"dtype": "float64"}
    if pa.types.is_integer(kind):
        return {"dtype": "uint64" if kind == pa.uint64() else "int64"}
    return {"dtype": "bool" if pa.types.is_boolean(kind) else "string"}
