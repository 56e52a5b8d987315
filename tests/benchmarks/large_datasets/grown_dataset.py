"""Grow a small curated dataset into a large one whose rows have all of its columns.

    clipmill curate VIDEOS -o seed --preset clean --profile offline --set clips.min=1s --set clips.max=4s
    python -m tests.benchmarks.large_datasets.grown_dataset seed FOLDER --clips 2000000 --per-video 10

Each video repeats one clip of the seed, with new ids, captions and vectors and with slightly other scores. One video in
twenty is a copy of another. The columns of deduplication are planted: a clip's nearest one is the clip before it, and a
video's first clip names a random earlier video. With --uncompared they are left to the next job.
--no-vectors leaves out embeddings, signatures and fingerprints, which are over nine tenths of the bytes.

The tars are hard links to one file, so copy the dataset with `cp -al`. Only the seed's own clips can be exported.
Shards are turned off, and the search for recurring marks counts as done.
"""

import os
import shutil
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import yaml

from curation.dataset.column_writer import BATCH_ROWS, write_batches
from curation.dataset.large_columns import id_numbers
from curation.dataset.schema import SCORES
from curation.dataset.segment import media_file
from curation.scorers.duplicates import signature
from curation.scoring.finished_clip import FinishedClip
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.files import file_name
from pipelines.choices.review.marks import MarkCache, write_cache
from pipelines.store.commit import table_layout
from tests.benchmarks.harness import new_parser

COPY_EVERY = 20
WORDS = {"caption_source": 10, "caption_spatial": 15, "caption_temporal": 15, "caption_merged": 30}
NOISE_ROWS = (4093, 4091, 4079)  # primes, so that no two clips get the same three rows of noise
CLIPS_PER_TAR = 400
LINKS_PER_FILE = 5000
COEFFICIENTS = slice(signature.KEY_SIZE + 1, signature.KEY_SIZE + 1 + 12 * 8 * 8)


def random_ids(random, count):
    ids = np.sort(np.frombuffer(random.bytes(16 * count).hex().encode(), "S32"))
    # As one array: `pa.array` would make chunks, which every `take` joins anew.
    return pa.Array.from_buffers(pa.binary(32), count, [None, pa.py_buffer(ids)]).cast(pa.string())


def with_columns(table, columns):
    for name, values in columns.items():
        values = pa.array(values) if isinstance(values, np.ndarray) else values
        table = table.set_column(table.schema.get_field_index(name), table.field(name), values.cast(table[name].type))
    return table


def as_lists(values, length):
    return pa.FixedSizeListArray.from_arrays(values, length).cast(pa.list_(values.type))


class Corpus:
    """Videos are numbered by `source_id`. Their `age` orders their clips' ids, and so their ranks in deduplication."""

    def __init__(self, seed, videos, per_video, is_compared, has_vectors):
        self.seed, self.per_video, self.is_compared, self.has_vectors = seed, per_video, is_compared, has_vectors
        self.random = random = np.random.default_rng(0)
        self.source_ids, self.clip_ids = random_ids(random, videos), random_ids(random, videos * per_video)
        self.age = random.permutation(videos)
        self.uris = pc.binary_join_element_wise("/corpus/", random_ids(random, videos).take(self.age), ".mp4", "")
        self.words = pc.utf8_slice_codeunits(random_ids(random, 8000), 26, 32)
        self.noise = random.standard_normal((3, max(NOISE_ROWS), 768), np.float32) / np.float32(3**0.5)
        self.tars = set()

    def clips(self, videos):
        video, shot = videos.repeat(self.per_video), np.tile(np.arange(self.per_video), len(videos))
        generation, kind = np.divmod(self.age[video], len(self.seed))
        clips, number = self.seed.take(kind), self.age[video] * self.per_video + shot
        step = len(self.seed) * self.per_video  # between the numbers of two videos of one kind
        is_copy = generation % COPY_EVERY == 1
        footage = number - step * is_copy
        earlier_video = number - step * self.random.integers(1, np.maximum(2, generation + 1))
        nearest = np.select([is_copy, shot > 0], [footage, number - 1], earlier_video)
        tar = pa.array(video * self.per_video // CLIPS_PER_TAR).cast(pa.string())
        columns = {
            "clip_id": self.clip_ids.take(number),
            "source_id": self.source_ids.take(video),
            "source_content_id": self.source_ids.take(video),
            "source_uri": self.uris.take(video),
            "media_file": pc.binary_join_element_wise("part-grown-", tar, ".tar", ""),
            "shot": shot,
        }
        self.tars.update(columns["media_file"].unique().to_pylist())
        length_pts = np.asarray(clips["end_pts"]) - np.asarray(clips["start_pts"])
        columns |= {"start_pts": shot * length_pts, "end_pts": (shot + 1) * length_pts}
        columns |= {
            "start_s": shot * np.asarray(clips["duration_s"]),
            "start_frame": shot * np.asarray(clips["frames"]),
        }
        columns |= self.scores(clips) | self.captions(len(clips)) | self.duplicates(nearest, is_copy)
        return with_columns(clips, columns | self.vectors(clips, footage))

    def scores(self, clips):
        names = {score.column for score in SCORES if score.kind == "number"} - {"picture_area", "crop_area", "silence"}
        varied = sorted(name for name in names if pa.types.is_floating(clips[name].type))
        return {name: pc.multiply(clips[name], self.random.uniform(0.9, 1, len(clips))) for name in varied}

    def captions(self, clips):
        columns = {}
        for name, length in WORDS.items():
            words = self.words.take(self.random.zipf(1.1, clips * length) % len(self.words))
            columns |= {name: pc.binary_join(as_lists(words, length), " "), f"{name}_model": pa.repeat("grown", clips)}
        return columns

    def duplicates(self, nearest, is_copy):
        named = self.clip_ids.take(pa.array(nearest, mask=nearest < 0))
        columns = {
            "near_duplicate": np.where(is_copy, 1, self.random.uniform(0.8, 0.9, len(named)).round(4)) * (nearest >= 0),
            "nearest_clip": named,
            "nearest_match": pc.if_else(is_copy, "copy", None),
            "duplicate_of": pc.if_else(is_copy, named, None),
        }
        if self.is_compared:
            return columns
        return dict.fromkeys([*columns, "nearest_by", "near_duplicate_model"], pa.nulls(len(named)))

    def vectors(self, clips, footage):
        if not self.has_vectors:
            return dict.fromkeys(
                ["embedding", "embedding_model", "copy_signature", "fingerprint"], pa.nulls(len(clips))
            )
        noise = sum(rows[footage % count] for rows, count in zip(self.noise, NOISE_ROWS, strict=True))
        frames = pc.list_flatten(clips["embedding"]).to_numpy().reshape(len(clips), 3, -1)
        frames = 0.8 * frames.astype(np.float32) + 0.6 * noise[:, None, : frames.shape[2]] / frames.shape[2] ** 0.5
        signatures = pc.list_flatten(clips["copy_signature"]).to_numpy().reshape(len(clips), -1).astype(np.float32)
        videos = signatures[:, COEFFICIENTS]
        videos *= noise
        if self.is_compared:  # true keys are slow to compute, and matter only to a search among these clips
            signatures[:, : signature.KEY_SIZE] *= np.sign(noise[:, : signature.KEY_SIZE])
        else:
            signatures[:, : signature.KEY_SIZE] = [signature._key(video.reshape(12, 8, 8)) for video in videos]
        vectors = {"embedding": frames, "copy_signature": signatures, "fingerprint": noise[:, :128] / 128**0.5}
        return {
            name: as_lists(pa.array(each.astype(np.float16).ravel()), each[0].size) for name, each in vectors.items()
        }

    def sources(self, example, videos):
        kept_s = np.asarray(self.seed["duration_s"])[self.age[videos] % len(self.seed)] * self.per_video
        lost_s = example["duration_s"][0].as_py() - example["kept_s"][0].as_py()
        columns = dict.fromkeys(["source_id", "source_content_id"], self.source_ids.take(videos))
        columns |= dict.fromkeys(["size_bytes", "checksum"], self.random.integers(10**6, 10**9, len(videos)))
        columns |= {"source_uri": self.uris.take(videos), "clips": np.full(len(videos), self.per_video)}
        rows = example.take(np.zeros(len(videos), int))
        return with_columns(rows, columns | {"kept_s": kept_s, "duration_s": kept_s + lost_s})


def write_table(dataset, table, key, own, numbers, per_file, per_batch, rows_of):
    """Write `rows_of(some numbers)` in order, with the seed's `own` rows sorted in."""

    def batches(some):
        nonlocal own
        for start in range(0, len(some), per_batch):
            batch = some[start : start + per_batch]
            rows = rows_of(batch)
            is_due = pc.or_(pc.less(own[key], rows[key][-1]), bool(batch[-1] == numbers[-1]))
            if pc.any(is_due).as_py():
                rows, own = pa.concat_tables([rows, own.filter(is_due)]).sort_by(key), own.filter(pc.invert(is_due))
            yield rows

    for index, start in enumerate(range(0, len(numbers), per_file)):
        with dataset.storage.new_file(f"{table}/{file_name(index)}") as file:
            write_batches(file, batches(numbers[start : start + per_file]))


def grow(seed_root, root, clips, per_video=10, is_compared=True, rows_per_file=None, has_vectors=True):
    rows_per_file = rows_per_file or table_layout().new_file_rows(clips)
    seed, dataset = Dataset(seed_root), Dataset(root)
    own, sources = seed.clips(), seed.sources()
    kinds = own.filter(pc.field("embedding").is_valid() & pc.field("copy_signature").is_valid())
    if not len(kinds):
        raise SystemExit(f"{seed} has no embeddings; curate it with --profile offline")
    members = []
    for row in kinds.to_pylist():
        thumbnail = seed.media.read(row["media_file"], row["thumbnail_offset"], row["thumbnail_size"])
        members.append(FinishedClip(row, seed.clip_bytes(row), thumbnail))
    tar, rows = media_file("", members)
    corpus = Corpus(pa.Table.from_pylist(rows, own.schema), clips // per_video, per_video, is_compared, has_vectors)
    videos, example = np.arange(clips // per_video), sources.filter(pc.field("clips") > 0)
    sizes = rows_per_file // per_video, BATCH_ROWS // per_video
    write_table(dataset, "clips", "source_id", own, videos, *sizes, corpus.clips)
    sizes = rows_per_file, rows_per_file
    by_uri = np.argsort(corpus.age)
    write_table(dataset, "sources", "source_uri", sources, by_uri, *sizes, lambda some: corpus.sources(example, some))
    shutil.copytree(seed_root / "media", root / "media")
    for index, name in enumerate(corpus.tars):
        if index % LINKS_PER_FILE == 0:
            original = root / "media" / name
            original.write_bytes(tar)
        else:
            os.link(original, root / "media" / name)
    first_clips = pa.chunked_array([corpus.clip_ids[::per_video], *own["clip_id"].chunks])
    write_cache(dataset, MarkCache(searched=id_numbers(first_clips)))
    shutil.copy(seed_root / ".job-filters.json", root)
    job = yaml.safe_load((seed_root / "job.yaml").read_text())
    job |= {"output": str(root), "shards": job["shards"] | {"write": False}}
    (root / "job.yaml").write_text(yaml.safe_dump(job, sort_keys=False))


def main():
    parser = new_parser(__doc__)
    parser.add_argument("seed", type=Path)
    parser.add_argument("root", type=Path)
    parser.add_argument("--clips", type=int, default=200_000)
    parser.add_argument("--per-video", type=int, default=10)
    parser.add_argument("--uncompared", action="store_true")
    parser.add_argument("--no-vectors", dest="vectors", action="store_false")
    options = parser.parse_args()
    is_compared = not options.uncompared
    grow(options.seed, options.root, options.clips, options.per_video, is_compared, has_vectors=options.vectors)
    print(f"{options.root}: {options.clips} clips more than {options.seed}")


if __name__ == "__main__":
    main()
