"""A change costs what it changes: its memory and the bytes that it writes do not grow with the dataset."""

import io
from contextlib import contextmanager
from unittest.mock import patch

import numpy as np
import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from curation.dataset.column_writer import BATCH_ROWS, write_batches
from curation.dataset.schema import CLIPS, SOURCES, conformed
from curation.dataset.segment import PRUNED
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.corrected_rows import corrected_rows_of
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.tables.files import file_name
from pipelines.changes.join import join
from pipelines.changes.merging.merge import Options, merge
from pipelines.changes.removal.prune import prune_clips
from pipelines.changes.removal.remove import remove_videos
from pipelines.choices.review.marks import find_marks
from pipelines.job.output import open_output
from pipelines.job.verify import verify
from tests.pipelines.decisions import decide
from tests.pipelines.many_files import table_sizes
from tests.pipelines.store.test_large_tables import add, spec_of, stamps

WIDTH = 1536


def wide_dataset(root, files, rows):
    """One clip a video, each with 3 kB of vectors, in files of one row group as 0.7 wrote them."""
    storage, random = Dataset(open_output(spec_of(root)).root).storage, np.random.default_rng(0)
    ids = sorted(random.bytes(16).hex() for _ in range(files * rows))
    vectors = pa.FixedSizeListArray.from_arrays(random.random(rows * WIDTH, np.float32).astype(np.float16), WIDTH)
    for number in range(files):
        names = dict.fromkeys(["clip_id", "source_id", "source_uri"], ids[number * rows :][:rows])
        constants = {"start_pts": 0, "duration_s": 2.0, "media_file": PRUNED, "status": "ok", "clips": np.int32(1)}
        columns = names | {name: pa.repeat(value, rows) for name, value in constants.items()} | {"embedding": vectors}
        for table, schema in ("clips", CLIPS), ("sources", SOURCES):
            with storage.new_file(f"{table}/{file_name(number)}") as file:
                pq.write_table(conformed(pa.table(columns), schema), file, use_dictionary=False)
    return ids


def remove(root, name):
    remove_videos(root, [name], False, lambda _: True, lambda _: None)


def written_bytes(root, change):
    before = stamps(root)
    change()
    return sum((root / name).stat().st_size for name, stamp in stamps(root).items() if before.get(name) != stamp)


@contextmanager
def arrow_memory():
    """Give a list of the bytes that Arrow holds each time that it writes rows."""
    held, before, write = [], pa.total_allocated_bytes(), pq.ParquetWriter.write_table

    def noting(*arguments, **options):
        held.append(pa.total_allocated_bytes() - before)
        write(*arguments, **options)

    with patch.object(pq.ParquetWriter, "write_table", noting):
        yield held


@pytest.mark.long
def test_one_video_writes_as_many_bytes_in_a_dataset_of_four_times_the_size(tmp_path):
    def costs(files):
        ids = wide_dataset(root := tmp_path / str(files), files, 100)
        return written_bytes(root, lambda: add(root, range(1))), written_bytes(root, lambda: remove(root, ids[0]))

    with table_sizes(rows_per_file=100, small_files=2):
        assert costs(12) == pytest.approx(costs(3), rel=0.05)


@pytest.mark.long
def test_a_file_of_three_times_the_size_takes_no_more_memory_and_verify_reads_a_tenth(tmp_path, monkeypatch):
    monkeypatch.setattr("curation.dataset.column_writer._GROUP_ROWS", BATCH_ROWS)
    peaks = []
    for batches in (5, 15):
        ids = wide_dataset(root := tmp_path / str(batches), 1, batches * BATCH_ROWS)
        with arrow_memory() as held:
            remove(root, ids[7])
        peaks.append(max(held))
        assert pq.read_table(root / "clips", columns=["clip_id"])["clip_id"].to_pylist() == ids[:7] + ids[8:]
    assert peaks[1] < 1.4 * peaks[0]
    before = psutil.Process().io_counters().read_chars
    assert verify(Dataset(root)).clips == len(ids) - 1
    assert psutil.Process().io_counters().read_chars - before < (root / "clips" / file_name(0)).stat().st_size / 10


@pytest.mark.long
def test_new_videos_and_a_merge_keep_the_order_across_batches(tmp_path, monkeypatch):
    monkeypatch.setattr("pipelines.catalog.tables._clip_files.BATCH_ROWS", 7)
    monkeypatch.setattr("pipelines.changes.merging._clips._ROWS", 11)
    wide_dataset(tmp_path / "a", 1, 30)
    parts = [add(tmp_path / "a", range(6)), add(tmp_path / "b", range(4, 9))]
    merged = merge(list(map(str, parts)), str(tmp_path / "all"), Options()).dataset
    for dataset, clips in (parts[0], 42), (merged, 48):
        stored = dataset.clip_part(file_name(0))
        assert (len(stored["clip_id"].unique()), stored) == (clips, dataset.clips())
        assert verify(dataset).problems == []


def test_the_same_rows_give_the_same_bytes_however_they_come():
    rows, files = pa.table({"text": [f"{number:0900d}" for number in range(5000)]}), set()
    for size in (5000, 777):
        write_batches(file := io.BytesIO(), map(pa.table, rows.to_batches(size)))
        files.add(file.getvalue())
    assert [pq.read_table(pa.BufferReader(file)) for file in files] == [rows]


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_text_column_of_over_2_gib(tmp_path):
    ids, note = wide_dataset(tmp_path, 12, 3000), "x" * 60_000
    batches = (pa.record_batch({"clip_id": some, "note": [note] * len(some)}) for some in np.array_split(ids, 72))
    notes = pa.RecordBatchReader.from_batches(pa.schema({"clip_id": pa.string(), "note": pa.string()}), batches)
    with table_sizes(rows_per_file=3000):
        dataset = add(tmp_path, range(2))
        assert join(dataset, notes).matched == len(ids)
        join(dataset, pa.table({"clip_id": ["0-0"], "note": ["short"], "rating": [5]}))
        decide(dataset, {"rating": {"min": 1}}, "one")
        assert prune_clips(tmp_path, ["one"], False, lambda _: True, lambda _: None).clips == 3
        remove(tmp_path, ids[0])
    assert find_marks(dataset) == []
    assert corrected_rows_of(Edits(dataset), ids[-1:], ["note"]) == [{"clip_id": ids[-1], "note": note}]
    assert dataset.clips(["note"])["note"].nbytes > 2**31
