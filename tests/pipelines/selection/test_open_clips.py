"""An open selection follows its dataset, and no way to save a decision loses a manual choice."""

import multiprocessing
import pickle
import subprocess
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from operator import itemgetter
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from click.testing import CliRunner

import clipmill
from curation.rules.choices import with_changes
from curation.rules.rules import Rule
from pipelines.ablation.draws import ablate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.rows.parts import ClipPart
from pipelines.choices.writes import write_set
from pipelines.commands.main import main
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.view import read_view, write_rules
from pipelines.search.find import Question
from tests.pipelines.many_files import in_files
from tests.synthetic import exchange_scores, make_dataset

TALL = {"height": {"min": 720}}


def varied(i, row):
    row.update(height=360 * (1 + i % 3), caption_short=f"A {'cat' if i % 2 else 'horse'}, number {i}.")


@pytest.fixture
def root(tmp_path):
    made = make_dataset(tmp_path / "out", clips=12, change=varied)
    clipmill.open(made).decide(TALL)
    return made


def ids(clips):
    return clips.to_arrow(["clip_id"])["clip_id"].to_pylist()


def shipped(shards):
    found = set()
    for shard in shards:
        with tarfile.open(shard) as tar:
            found |= {name.partition(".")[0] for name in tar.getnames()}
    return found


def manual(root, name="default"):
    rule = read_decision(Dataset(root), name)["rules"].get("by_hand", {}).get("rule", {})
    return {clip_id: choice for choice in ("keep", "drop", "reset") for clip_id in rule.get(choice, ())}


def run(*arguments):
    result = CliRunner().invoke(main, list(map(str, arguments)))
    assert result.exit_code == 0, result.output


# --- an open selection ---


@pytest.mark.parametrize("name", ["default", pytest.param("other", marks=pytest.mark.long)])
def test_a_dropped_clip_is_not_shipped(root, name, tmp_path):
    clipmill.open(root).decide(TALL, name)
    kept = clipmill.open(root, name)
    others = ids(kept)[1:]
    derived = [kept[:3], kept.sort("height"), kept.filter({"width": {"min": 1}}), kept.where("width>1")]
    kept[:1].drop()
    assert kept.write_shards() == [f"{root}/shards/{name}/000000.tar"]
    assert shipped(kept.write_shards()) == set(others)
    assert shipped(derived[0].write_shards()) == set(others[:2])
    assert all(set(ids(each)) == set(others) for each in derived[1:])
    assert {path.stem for path in Path(kept.export(tmp_path / "files")).rglob("*.mp4")} == set(others)


def test_selections_follow_every_change_that_they_depend_on(root):
    clips = clipmill.open(root)
    first, second = ids(clips.where("height=360"))[:2]
    clips[:0].tag("todo"), clips[-1:].tag("todo"), clips[-1:].untag("todo")
    write_set(Dataset(root), "listed", [second], [1.0])
    cases = [
        (clips.decision(), lambda: run("edit", "keep", root, first)),
        (clips.where(verdict="dropped"), lambda: run("edit", "reset", root, first)),
        (clips.decision(), lambda: clipmill.open(root).decide({})),
        (clips.where("tag=todo"), lambda: run("edit", "tag", root, "todo", first)),
        (clips.filter({"found": {"in": "listed"}}), lambda: write_set(Dataset(root), "listed", [first], [1.0])),
        (clips.filter({"found": {"not_in": "todo"}}), lambda: run("edit", "undo", root)),
        (clips.where("caption~zebra"), lambda: run("edit", "caption", root, first, "A zebra.")),
        (clips.search("yak"), lambda: run("edit", "caption", root, first, "A yak.")),
        (clips.where("edited=false"), lambda: run("edit", "restore", root, first)),
    ]
    for selection, change in cases:
        assert first not in ids(selection)
        change()
        assert first in ids(selection)
    by_caption, by_motion = clips.sort("caption"), clips.sort("motion.coarse")
    run("edit", "caption", root, second, "000")
    assert by_caption[0].clip_id == second
    before = ids(by_motion)
    exchange_scores(root)
    assert before != ids(by_motion) == list(clips.to_pandas().sort_values("motion_coarse")["clip_id"])


def test_a_selection_notices_a_decision_that_starts_to_crop_or_is_deleted(tmp_path):
    box = {"clean_left": 0, "clean_top": 0, "clean_right": 1, "clean_bottom": 0.75}
    root = make_dataset(tmp_path, clips=2, change=lambda _, row: row.update(box, crop_area=0.75, picture_area=1))
    clips = clipmill.open(root)
    clips.decide({})
    kept = clips.decision()
    assert (kept.crop_limit, len(kept.where("height<30"))) == (None, 0)
    clips.decide({"crop": "auto"})
    assert (kept.crop_limit, len(kept.where("height<30"))) == (0.4, 2)
    (root / "decisions/default.parquet").unlink()
    with pytest.raises(clipmill.DatasetError, match="no decision called 'default'"):
        len(kept)


def test_slices_and_loops_keep_their_clips_while_others_are_dropped(root):
    kept = clipmill.open(root, "default")
    before = ids(kept)
    first, second = kept[:1], kept[1:2]
    first.drop(), second.drop()
    assert ids(kept) == before[2:]
    for clip in kept:
        kept.where(f"clip_id={clip.clip_id}").drop()
    assert len(kept) == 0


def test_consecutive_edits_go_to_the_same_clips(root):
    kept = clipmill.open(root, "default")
    before, slowest = ids(kept), kept.filter({"motion.coarse": {"drop_highest": "75%"}})
    chosen = ids(slowest)
    slowest.drop()
    assert ids(slowest) != chosen
    slowest.tag("slow")
    assert ids(clipmill.open(root).where("tag=slow")) == chosen
    slowest.reset()
    assert ids(kept) == before
    kept.tag("good")
    run("edit", "drop", root, before[0])
    kept.keep()  # what was dropped elsewhere is no longer one of its clips
    assert manual(root)[before[0]] == "drop"


def test_selections_share_one_open_dataset(root):
    clips = clipmill.open(root)
    assert (
        clipmill.open(root, "default").catalog.now() is clips.catalog.now() is OpenDataset("", Dataset(root)).snapshot
    )


def test_parts_read_only_the_columns_and_files_that_are_asked_for(root, monkeypatch):
    clips, read, part = clipmill.open(root), [], ClipPart.take
    head, shuffled = clips[:2], clips.sort("motion.coarse")
    monkeypatch.setattr(ClipPart, "take", lambda *given: read.append((given[0].name, given[2])) or part(*given))
    parts = clips.parts(["short_side"], stored=True)
    assert next(parts).to_pydict() == {"short_side": [64] * 6}
    assert read == [("part-00000.parquet", ["clip_id", "width", "height"])]
    assert len(list(head.parts(["height"]))) == 1
    assert {name for name, _ in read} == {"part-00000.parquet"}
    assert pa.concat_tables(shuffled.parts()) == shuffled.to_arrow()
    assert sorted(head.connect().sql("SELECT clip_id FROM clips").fetchall()) == sorted(zip(ids(head)))
    pq.write_table(pq.read_table(root / "clips/part-00000.parquet"), root / "clips/part-00001.parquet")
    with pytest.raises(clipmill.DatasetError, match="changed while its clips were being read"):
        next(parts)


def test_threads_can_share_selections(root):
    def work(height):
        return [len(clipmill.open(root, "default").filter({"height": {"max": height}})) for _ in range(5)]

    held = clipmill.open(root)
    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(work, (360, 720, 1080))) == [[0] * 5, [4] * 5, [8] * 5]
    assert len(held) == 12


# --- other processes ---


def every_step(root):
    clips = clipmill.open(root, "default").filter({"validation_split": {"fraction": "1%"}}).split("train")
    return clips.where("width>1").search("cat").sort("start_s", descending=True).save("cats")[:3]


def test_a_pickled_selection_is_its_recipe(root):
    selection = every_step(root)
    first, *others = ids(selection)
    data, clip = pickle.dumps(selection), pickle.loads(pickle.dumps(selection[0]))
    assert (dict(clip), bytes(clip)) == (dict(selection[0]), bytes(selection[0]))
    run("edit", "drop", root, first, "--decision", "cats")
    assert type(pickle.loads(data)) is clipmill.Clips
    assert ids(pickle.loads(data)) == others
    assert len(data) < 2000


@pytest.mark.long
@pytest.mark.parametrize("method", ["spawn", "fork"])
def test_a_data_loader_reads_a_selection(root, method):
    from torch.utils.data import DataLoader

    selection, context = every_step(root), multiprocessing.get_context(method)
    loader = DataLoader(selection, num_workers=1, multiprocessing_context=context, collate_fn=itemgetter(0))
    assert [(clip.clip_id, bytes(clip)) for clip in loader] == [(clip.clip_id, bytes(clip)) for clip in selection]


# --- manual choices ---


def rules_file(root, text):
    (root.parent / "rules.yaml").write_text(text)
    return root.parent / "rules.yaml"


def found_on_the_page(root, name):
    page = OpenDataset("out", Dataset(root))
    page.save_found(page.finder().find(Question("cat"), 9), name)


SAVES = {
    "filter": lambda root, name: clipmill.open(root).filter({"width": {"min": 1}}).save(name),
    "itself": lambda root, name: clipmill.open(root, name).filter({"height": {"min": 1080}}).save(name),
    "slice": lambda root, name: clipmill.open(root)[1:4].save(name),
    "another decision": lambda root, name: clipmill.open(root, "default").save(name),
    "decide": lambda root, name: clipmill.open(root).decide("none", name),
    "rules": lambda root, name: run("decide", root, "--rules", rules_file(root, "width: {min: 1}"), "--name", name),
    "saved file": lambda root, name: run("decide", root, "--rules", root / "decisions/default.yaml", "--name", name),
    "preset": lambda root, name: run("decide", root, "--preset", "paper", "--name", name),
    "budget": lambda root, name: run("decide", root, "--budget", "3", "--validation", "1%", "--name", name),
    "find": lambda root, name: run("find", root, "cat", "--save", name),
    "find page": found_on_the_page,
    "ablation": lambda root, name: ablate(str(root), "motion"),
}


@pytest.mark.parametrize("way", SAVES)
def test_no_way_to_save_a_decision_loses_its_manual_choices(root, way):
    name, clips = "ablate-motion-25", clipmill.open(root)
    clips.decide(TALL, name)
    small, tall = ids(clips)[:2]
    clips[:1].keep(name), clips[1:2].drop(name)
    before = read_decision(Dataset(root), name)
    SAVES[way](root, name)
    assert manual(root, name) == {small: "keep", tall: "drop"}
    assert small in ids(clips.decision(name))
    assert tall not in ids(clips.decision(name))
    assert (read_decision(Dataset(root), name) == before) == (way in ("another decision", "saved file"))


def test_rules_add_to_the_manual_choices_or_take_them_back(root):
    clips = clipmill.open(root)
    a, b, c = ids(clips)[:3]
    clips[:2].drop()
    clips.decide({"by_hand": {"keep": [b, c]}})
    assert manual(root) == {a: "drop", b: "keep", c: "keep"}
    clips.decide({"by_hand": {"reset": [b]}})
    assert manual(root) == {a: "drop", c: "keep"}
    with pytest.raises(clipmill.RulesError, match="is in both drop and reset"):
        clips.decide({"by_hand": {"reset": [a], "drop": [a]}})
    with pytest.raises(ValueError, match="for a selection, use"):
        clips[:1].decide({})
    clips.decide({"by_hand": {}})
    assert manual(root) == {}


def test_a_page_saves_its_own_changes_and_not_its_old_copy_of_the_others(root):
    clips, page = clipmill.open(root), OpenDataset("out", Dataset(root))
    a, b, c, d, e = ids(clips)[:5]
    clips[:3].drop()
    began = read_view(page, {})
    rules = with_changes(began.with_rule(Rule("width", min=1)).rules, {c: "", d: "keep"})
    clips[:1].keep(), clips[1:2].reset(), clips[4:5].drop()
    page.save(rules, "default", began.recorded)
    assert manual(root) == {a: "keep", d: "keep", e: "drop"}
    # as the clip's own page passes it on
    link = {"rules": write_rules(with_changes(read_view(page, {}).rules, {e: ""}))}
    clips[1:2].drop()
    page.save(read_view(page, link).rules, "default")
    assert manual(root) == {a: "keep", b: "drop", d: "keep"}


SAVER = """
import sys, clipmill
clips = clipmill.open(sys.argv[1])
print(flush=True), input()
for number in range(int(sys.argv[2]), 8, 2):
    clips[number : number + 1].drop()
    clips.decide({"width": {"min": number}})
"""


@pytest.mark.long
@pytest.mark.parametrize("on_store", [False, True])
def test_processes_and_threads_that_save_at_once_lose_no_choice(root, on_store, request):
    place = str(root)
    if on_store:
        place = f"{request.getfixturevalue('s3_bucket')}/out"
        Dataset(place).storage.fs.put(str(root), place, recursive=True)
    clips, pipes = clipmill.open(place), {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    savers = [subprocess.Popen([sys.executable, "-c", SAVER, place, first], **pipes) for first in "01"]
    for saver in savers:
        saver.stdout.readline()
    with ThreadPoolExecutor(6) as pool:
        work = [pool.submit(saver.communicate, b"\n") for saver in savers]
        work += [pool.submit(clips[number : number + 1].drop) for number in range(8, 12)]
        for each in work:
            each.result()
    assert [saver.returncode for saver in savers] == [0, 0]
    assert manual(place) == dict.fromkeys(ids(clips), "drop")
    assert clips.dataset.storage.list("decisions") == ["default.parquet", "default.yaml"]
    of_migrations = [".inputs.json", ".uncompared-inputs.json", "format.json"]
    assert clips.dataset.storage.list("") == [*of_migrations, "job.yaml"]


def test_a_loop_may_correct_its_clips_but_not_outlast_their_files(root, monkeypatch):
    monkeypatch.setattr("pipelines.api.clips._CLIPS_AT_ONCE", 1)
    clips = clipmill.open(root)
    for clip in clips[:3]:
        clips.crop_clip(clip.clip_id, (0, 0, 0.5, 1))
    assert clips.to_arrow(["manual_right"])["manual_right"].to_pylist() == [0.5] * 3 + [None] * 9
    loop = iter(clips)
    next(loop)
    exchange_scores(root)
    with pytest.raises(RuntimeError, match="changed during iteration"):
        next(loop)


def test_a_sorted_selection_is_put_together_in_pieces(root, monkeypatch):
    monkeypatch.setattr("curation.dataset.large_columns._BYTES_AT_ONCE", 100)
    captions = clipmill.open(root).sort("caption_short").to_arrow(["caption_short"])["caption_short"]
    assert captions.to_pylist() == sorted(clip.caption_short for clip in clipmill.open(root))
    assert captions.num_chunks > 2


@pytest.mark.long
def test_a_sorted_selection_has_more_than_2_gb_of_text(tmp_path):
    root = in_files(make_dataset(tmp_path, clips=24, media=False), 4)
    for path in (root / "clips").iterdir():
        table = pq.read_table(path)
        texts = pc.binary_repeat(table["clip_id"], 3_000_000)
        pq.write_table(table.drop_columns("caption_short").append_column("caption_short", texts), path)
    found = clipmill.open(root).sort("duration_s").to_arrow(["clip_id", "caption_short"])
    assert found["caption_short"].nbytes > 2**31
    assert pc.binary_slice(found["caption_short"].cast(pa.binary()), 0, 32).cast(pa.string()) == found["clip_id"]


def test_a_search_without_embeddings_says_how_to_get_them(tmp_path):
    clips = clipmill.open(make_dataset(tmp_path / "plain", clips=2, media=False))
    with pytest.warns(UserWarning, match="no clip has an embedding; `clipmill score .* makes them") as said:
        assert len(clips.search("a dog")) == 0
    assert said[0].filename == __file__
