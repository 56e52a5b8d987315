"""The search index agrees with the exact search, and follows every change of a dataset."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

import clipmill
from curation.dataset.column_writer import write_batches
from curation.dataset.segment import parquet_bytes, parquet_options
from curation.scorers.concepts.calibration import unit
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows.corrected_rows import JOINED
from pipelines.catalog.rows.journal import CROP, FOOTAGE, Edits
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.commands.main import main
from pipelines.search import index, vectors
from pipelines.search.find import Finder, Question, places_by_id, told
from pipelines.search.quantizer import Quantizer
from pipelines.store import embedding_file
from pipelines.store.commit import compact
from pipelines.store.embedding_file import PAGE, EmbeddingFile
from tests.pipelines.many_files import table_sizes
from tests.synthetic import make_dataset

CLIPS, PER_FILE, DIMENSION = 600, 200, 160
WEST = Question("west")


def embeddings(clips: int, dimension: int) -> np.ndarray:
    """The frames of a clip are similar, and some axes vary more than others."""
    rng = np.random.default_rng(0)
    frames = rng.standard_normal((clips, 1, dimension)) + 0.4 * rng.standard_normal((clips, 3, dimension))
    frames /= np.sqrt(np.arange(dimension) + 10)
    return (frames / np.linalg.norm(frames, axis=2, keepdims=True)).astype(np.float16)


class Towers:
    def embed_texts(self, texts):
        return np.stack([unit(np.random.default_rng(list(each.encode())).standard_normal(DIMENSION)) for each in texts])


@pytest.fixture(scope="module", autouse=True)
def small_limits():
    with pytest.MonkeyPatch.context() as changed, table_sizes(PER_FILE, 1):
        changed.setattr("pipelines.search.towers._load", lambda dataset, model: Towers())
        changed.setattr(embedding_file, "LARGE_FILE", 50)
        changed.setattr(index, "EXACT_UP_TO", 100)
        changed.setattr(vectors, "RERANKED", 30)
        changed.setattr(vectors, "_HELD", 20)
        yield


@pytest.fixture(scope="module")
def made(tmp_path_factory, small_limits):
    frames = embeddings(CLIPS, DIMENSION)

    def embed(i, row):
        row["caption_short"] = "A west wind." if i % 50 == 0 else "A wind."
        if i % 11:
            row |= {"embedding": frames[i].ravel().tolist(), "embedding_model": "towers"}

    root = make_dataset(tmp_path_factory.mktemp("made") / "out", clips=CLIPS, sources=12, change=embed)
    clips = Dataset(root).clips()
    for number in range(CLIPS // PER_FILE):
        with open(root / f"clips/part-{number:05d}.parquet", "wb") as file:
            write_batches(file, [clips.slice(number * PER_FILE, PER_FILE)])
    index.update_index(Dataset(root))
    return root


@pytest.fixture
def root(made, tmp_path):
    return shutil.copytree(made, tmp_path / "out")


def scores_of(root) -> Snapshot:
    return Snapshot(Dataset(root), Edits(Dataset(root)))


def finder_of(root, say=print) -> Finder:
    return Finder(Dataset(root), scores_of(root), say)


def indexes(root: Path) -> set[str]:
    return {path.name for path in root.glob("cache/search/*")}


def assert_agrees(finder: Finder, question: Question = WEST, within: ClipSet | None = None) -> list[int]:
    """Return the places, which the index must find without reading a whole file."""
    exact = finder.find(question, 5, within, exact=True)
    with pytest.MonkeyPatch.context() as changed:
        changed.setattr(EmbeddingFile, "batches", None)
        found = finder.find(question, 5, within)
    assert found == exact
    assert len(found.places) == 5
    return found.places


@pytest.mark.parametrize("by_cosine", [pytest.param(False, marks=pytest.mark.long), True])
def test_the_index_finds_what_the_exact_search_does_also_among_few_clips(made, by_cosine):
    finder, question = finder_of(made), Question("west", without=["east"], by_cosine=by_cosine)
    assert_agrees(finder, question)
    for step in (2, 10, 100):
        places = assert_agrees(finder, question, ClipSet.at(CLIPS, [np.arange(1, CLIPS, step)]))
        assert {place % step for place in places} == {1}
    assert finder.find(question, 5, ClipSet(CLIPS)).places == []


def test_all_clips_and_all_matches_are_exact(made):
    finder = finder_of(made)
    stored = Dataset(made).clips(["embedding"])["embedding"].to_pylist()
    means = {place: unit(np.reshape(each, (3, -1)).mean(axis=0)) for place, each in enumerate(stored) if each}
    question, vector = Question("west", by_cosine=True), Towers().embed_texts(["west"])[0]
    found = finder.find(question, CLIPS)
    assert sorted(found.places) == list(means)
    assert found.likeness == pytest.approx([means[place] @ vector for place in found.places], abs=0.003)
    assert finder.matches(question, 0.05) == found.matching(0.05)
    assert finder.matches(WEST) == finder.find(WEST, CLIPS).matching()


def test_examples_captions_and_rows_are_found_in_every_part_from_many_threads(made):
    scores = scores_of(made)
    finder, rows = Finder(Dataset(made), scores), Dataset(made).clips(["clip_id", "embedding_model"]).to_pylist()
    places = [place for place in (599, 5, 200, 201) if rows[place]["embedding_model"]]
    ids = [rows[place]["clip_id"] for place in places]
    assert [row["clip_id"] for row in told(scores, places)] == ids
    assert places_by_id(scores, [*ids, "0" * 32]) == dict(zip(ids, places, strict=True))
    with ThreadPoolExecutor(4) as pool:
        found = pool.map(lambda each: finder.find(Question(like=[each], by_cosine=True), 1).places[0], ids)
        assert list(found) == places
    everything = finder.find(Question("west wind", captions=True), CLIPS)
    assert len(everything.matching().places) == CLIPS // 50
    assert finder.find(Question("west wind", captions=True), 15).places == everything.places[:15]


def test_a_moved_dataset_and_another_column_keep_the_index_and_other_embeddings_do_not(root, tmp_path):
    root = root.rename(tmp_path / "moved")
    before, earlier = indexes(root), finder_of(root)
    assert_agrees(earlier)
    for number, (name, values) in enumerate([("source_uri", "source_id"), ("embedding", "embedding")]):
        table = pq.read_table(path := root / f"clips/part-{number:05d}.parquet")
        order = np.arange(len(table))
        embedded = np.flatnonzero(table["embedding"].is_valid())
        order[embedded] = embedded[::-1]
        table = table.set_column(table.schema.get_field_index(name), table.field(name), table[values].take(order))
        path.write_bytes(parquet_bytes(table))
    with pytest.raises(DatasetError, match="changed"):
        earlier.find(WEST, 5)
    assert_agrees(finder_of(root))
    assert len(indexes(root) - before) == 1


def test_a_removed_video_leaves_the_index_and_only_its_file_is_indexed_again(root):
    before, scores = indexes(root), scores_of(root)
    (best,) = told(scores, Finder(Dataset(root), scores).find(WEST, 1).places)
    clipmill.remove(root, best["clip_id"])
    after = indexes(root)
    assert len(before - after) == len(after - before) == 1
    found = told(scores_of(root), assert_agrees(finder_of(root)))
    assert best["source_uri"] not in {row["source_uri"] for row in found}
    assert indexes(root) == after


def test_added_clips_are_found_before_and_after_their_job_ends(root):
    before, dataset = indexes(root), Dataset(root)
    (best,) = finder_of(root).find(WEST, 1).places
    new = {"source_id": "f" * 32, "source_uri": "new.mp4"}
    clip = dataset.clips().slice(best, 1)
    clip = pa.Table.from_pylist([clip.to_pylist()[0] | new | {"clip_id": "e" * 32}], clip.schema)
    source = dataset.sources().filter(pc.field("status") == "ok").slice(0, 1)
    source = pa.Table.from_pylist([source.to_pylist()[0] | new | {"clips": 1}], source.schema)
    dataset.storage.write(f"clips/part-{'f' * 32}-0000.parquet", parquet_bytes(clip))
    dataset.storage.write("sources/part-live-000000.parquet", parquet_bytes(source))
    assert assert_agrees(finder_of(root))[:2] == [best, CLIPS]
    compact(dataset)
    index.update_index(dataset)
    assert assert_agrees(finder_of(root))[:2] == [best, CLIPS]
    assert indexes(root) == before


def test_corrections_need_no_new_index(root):
    before, scores = indexes(root), scores_of(root)
    ids = [row["clip_id"] for row in told(scores, Finder(Dataset(root), scores).find(WEST, 5).places)]
    Edits(Dataset(root)).commit("crop", lambda: {(CROP, ids[1]): "[0, 0, 0.5, 0.5]"})
    first = Dataset(root).clips(["clip_id"]).to_pylist()[0]
    Edits(Dataset(root)).commit("join", lambda: {(FOOTAGE, first["clip_id"]): JOINED})  # all later places move
    scores = scores_of(root)
    assert scores.clips == CLIPS - 1
    assert [row["clip_id"] for row in told(scores, assert_agrees(Finder(Dataset(root), scores)))] == ids
    assert indexes(root) == before


def test_a_damaged_or_deleted_index_gives_way_to_the_exact_search_and_is_built_again(root):
    before, finder = indexes(root), finder_of(root)
    expected = finder.find(WEST, 5)
    first, second, _ = root.glob("cache/search/*")
    first.unlink()
    second.write_bytes(second.read_bytes()[:-100])
    assert finder.find(WEST, 5) == expected
    assert assert_agrees(finder_of(root)) == expected.places
    assert indexes(root) == before


def test_a_dataset_that_cannot_store_an_index_is_searched_exactly(made, root):
    shutil.rmtree(root / "cache/search")
    (root / "cache/search").write_text("no folder")
    said: list[str] = []
    assert finder_of(root, said.append).find(WEST, 5) == finder_of(made).find(WEST, 5)
    assert "cannot be stored" in said[0]


def test_on_an_object_store_the_index_is_stored_there(made, s3_bucket):
    storage = Storage(f"{s3_bucket}/indexed")
    assert not storage.is_local
    for path in [made / "job.yaml", *made.glob("clips/*"), *made.glob("sources/*")]:
        storage.write(str(path.relative_to(made)), path.read_bytes())
    assert assert_agrees(finder_of(storage.root)) == finder_of(made).find(WEST, 5).places
    assert set(storage.list(index.FOLDER)) == indexes(made)


@pytest.mark.long
@pytest.mark.xdist_group("ray")
def test_a_cluster_builds_the_index_and_searches_it(made, root, ray_cluster, monkeypatch):
    shutil.rmtree(root / "cache/search")
    scores = scores_of(root)
    (example,) = told(scores, finder_of(made).find(WEST, 1).places)
    monkeypatch.setattr(Quantizer, "fit", None)  # in this process
    arguments = ["find", str(root), "--like", example["clip_id"], "--min-similarity", "0.99"]
    result = CliRunner().invoke(main, [*arguments, "--address", ray_cluster.address], catch_exceptions=False)
    assert example["clip_id"] in result.stdout.splitlines()[0]
    assert "1 of these 20 match" in result.output
    assert indexes(root) == indexes(made)


@pytest.mark.parametrize(
    ("options", "has_pages"),
    [
        ({"data_page_size": 700, "write_batch_size": 100, "row_group_size": 70}, True),
        ({"data_page_size": 20_000, "write_statistics": True, "write_page_checksum": True}, True),
        ({"use_dictionary": True}, False),
        ({"compression": "snappy"}, False),
        ({"data_page_version": "2.0"}, False),
    ],
)
def test_pages_give_the_embeddings_that_arrow_does(made, tmp_path, options, has_pages):
    table = pq.read_table(made / "clips/part-00000.parquet", columns=["clip_id", "embedding", "embedding_model"])
    pq.write_table(table, tmp_path / "clips.parquet", **parquet_options(table) | options)
    expected = embedding_file.Batch.of_table(table, "towers")
    file, pages = EmbeddingFile.open(str(tmp_path), "clips.parquet", "towers"), []
    assert bool(file.chunks) == has_pages
    for read, right in zip(zip(*file.batches(pages=pages), strict=True), expected, strict=True):
        assert np.array_equal(np.concatenate(read), right)
    if has_pages:
        few = file.few(np.arange(len(table)) % 3 == 1, np.array(pages, PAGE))
        assert np.array_equal(few.frames, expected.frames[expected.rows % 3 == 1])


@pytest.mark.parametrize("dimension", [4, 512])
def test_a_clip_takes_264_bytes_and_what_only_one_frame_shows_is_found(dimension):
    frames = embeddings(1500, dimension)
    vector = unit(np.random.default_rng(1).standard_normal(dimension)).astype(np.float32)
    quantizer = Quantizer.fit(frames)
    frames[7, 2] = vector  # the quantizer has never seen such a clip
    codes = quantizer.encode(frames)
    assert sum(array.nbytes for array in codes) <= 264 * len(frames)
    estimates, exact = quantizer.products(codes, vector), frames @ vector
    assert np.std(estimates - exact) < 0.35 * np.std(exact)
    assert 7 in np.argsort(-estimates.max(axis=1))[:20]


def test_equal_clips_can_be_compressed():
    frames = np.tile(embeddings(1, 32)[:, :1], (60, 3, 1))
    quantizer = Quantizer.fit(frames)
    assert quantizer.products(quantizer.encode(frames), frames[0, 0].astype(np.float32)) == pytest.approx(1, abs=0.01)
