"""The rules `balance` and `validation_split`, shards per split, and the dataset card."""

import json
import tarfile
from collections import Counter

import numpy as np
import pytest
import yaml
from click.testing import CliRunner

import clipmill
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import read_decision, read_rows, store
from pipelines.commands.decide import _is_outdated
from pipelines.commands.main import main
from pipelines.export.shards.write import export
from pipelines.report.page import write_report
from tests.pipelines.catalog.topics import TOPICS, topic_dataset
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset

SPLIT = {"validation_split": {"fraction": "30%"}}


@pytest.fixture(scope="module")
def topics(tmp_path_factory):
    return topic_dataset(tmp_path_factory.mktemp("balance") / "out")


def run(*arguments):
    return CliRunner().invoke(main, list(map(str, arguments)))


def ids(clips):
    return set(clips.to_arrow(["clip_id"])["clip_id"].to_pylist())


def test_clusters_are_drawn_by_the_root_of_their_size_best_clips_first(topics):
    clips = clipmill.open(topics)
    kept = clips.filter({"balance": {"budget": 28, "clusters": 3}}).to_pandas()
    assert Counter(kept.caption_short) == {name: 2 * int(size**0.5) for name, size in TOPICS.items()}
    rest = clips.to_pandas().query("clip_id not in @kept.clip_id")
    for name, best in rest.groupby("caption_short").sharpness.max().items():
        assert kept[kept.caption_short == name].sharpness.min() > best
    plain = clips.filter({"balance": {"budget": 28}}).to_pandas()
    assert set(plain.clip_id) == set(clips.to_pandas().nlargest(28, "sharpness").clip_id)


def test_a_budget_in_time_is_filled_from_what_the_other_rules_keep_and_a_larger_one_only_adds(topics):
    clips, before = clipmill.open(topics), set()
    for minutes in (1, 2, 3):
        kept = clips.filter({"balance": {"budget": f"{minutes} min", "content": True}, "duration_s": {"min": 4}})
        seconds = kept.to_pandas().duration_s
        assert 60 * minutes - 10 < seconds.sum() <= 60 * minutes
        assert seconds.min() >= 4
        assert ids(kept) > before
        before = ids(kept)
    assert len(clips[:20].filter({"balance": {"budget": "50%"}})) == 10
    assert len(clips.filter({"balance": {"budget": "10 h"}})) == len(clips)


def test_each_source_keeps_its_best_clips_and_manual_choices_count(topics):
    clips = clipmill.open(topics)
    table = clips.to_pandas().sort_values("sharpness", ascending=False)
    rule = {"per_source": 2, "best": "sharpness:low"}
    assert ids(clips.filter({"balance": rule})) == set(table.groupby("source_id").tail(2).clip_id)
    chosen = table.clip_id.iloc[0]
    kept = clips.filter({"balance": rule, "by_hand": {"keep": [chosen]}})
    assert chosen in ids(kept)
    assert set(Counter(kept.to_pandas().source_id).values()) == {2}


def test_the_command_saves_a_decision_that_reports_and_is_a_rules_file(topics):
    flags = ["--budget", "15", "--per-source", "2", "--balance-content", "--validation", "30%"]
    done = run("decide", topics, "--name", "small", *flags)
    assert done.exit_code == 0, done.output
    assert "15 of 84 clips kept" in done.output
    assert "validation: " in done.output
    assert not _is_outdated(Dataset(topics), "small")
    assert run("decide", topics, "--rules", topics / "decisions/small.yaml", "--name", "again").exit_code == 0
    assert ids(clipmill.open(topics, "again")) == ids(clipmill.open(topics, "small"))
    reasons = Dataset(topics).read_table("decisions/small.parquet")["reasons"].to_pylist()
    assert Counter(map(tuple, reasons)) == {(): 15, ("balance budget",): 5, ("balance per_source",): 64}
    write_report(str(topics), "small")
    assert json.loads((topics / "statistics/small.json").read_text())["funnel"]["unaccounted_s"] == pytest.approx(
        0, abs=1e-4
    )


@pytest.mark.parametrize(
    ("rules", "said"),
    [
        ({"balance": {"budget": "10 hours"}}, "balance.budget: .*such as 10 h"),
        ({"balance": {"budget": 0}}, "balance.budget"),
        ({"balance": {"budget": 1.5}}, "balance.budget"),
        ({"balance": {"budget": True}}, "balance.budget"),
        ({"balance": {"per_source": 0}}, "balance.per_source"),
        ({"balance": {"content": True}}, "needs a budget"),
        ({"balance": {"budget": 3, "content": True}}, "no clip has an embedding"),
        ({"balance": {"budget": 3, "best": "aesthetic"}}, "has a number called 'aesthetic'"),
        ({"balance": {"budget": 3, "best": "height"}}, "height:high or height:low"),
        ({"balance": {"size": 3}}, "size: unknown key"),
        ({"balance": 3}, "expected a mapping"),
        ({"validation_split": {"fraction": 0.05}}, "like 25%"),
        ({"validation_split": {}}, "fraction: 5%"),
    ],
)
def test_a_wrong_rule_names_its_key(tmp_path, rules, said):
    with pytest.raises(clipmill.RulesError, match=said):
        clipmill.open(make_dataset(tmp_path, clips=4, media=False)).filter(rules)


@pytest.mark.parametrize("budget", [pytest.param("25%", marks=pytest.mark.long), "2 min"])
def test_pruning_does_not_change_a_balanced_decision_and_other_budgets_skip_pruned_clips(tmp_path, budget):
    out = topic_dataset(tmp_path / "out")
    rules = {"balance": {"budget": budget, "content": True, "per_source": 5}}
    clips = clipmill.open(out)
    kept = ids(clips.filter(rules).save("even"))
    assert clipmill.prune(out, "even").clips == 84 - len(kept)
    assert ids(clips.filter(rules)) == kept
    assert not _is_outdated(Dataset(out), "even")
    assert len(ids(clips.filter({"balance": {"budget": 9, "best": "sharpness:low"}})) & kept) == 9


def test_a_job_that_makes_no_embeddings_refuses_to_balance_content(tmp_path):
    with pytest.raises(clipmill.SpecError, match=r"decision\.rules\.balance\.content"):
        clipmill.curate(tmp_path, tmp_path / "out", decision={"rules": {"balance": {"budget": 5, "content": True}}})


def sides(root):
    clips = clipmill.open(root).filter(SPLIT)
    return [set(clips.split(name).to_pandas(["source_id"]).source_id) for name in ("train", "validation")]


def test_no_video_is_on_both_sides_or_changes_sides_when_more_come(tmp_path):
    few = sides(make_dataset(tmp_path / "few", clips=100, sources=50, media=False))
    train, validation = sides(make_dataset(tmp_path / "many", clips=1000, sources=500, media=False))
    assert not train & validation
    assert 120 < len(validation) < 180
    assert few[0] < train
    assert set() < few[1] < validation


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    """The clips of a training video, and those of three validation videos."""
    plain = make_dataset(tmp_path_factory.mktemp("plain"), clips=80, sources=20, media=False)
    train, validation = map(sorted, sides(plain))
    of = clipmill.open(plain).to_pandas().groupby("source_id").clip_id.agg(list)
    return of[train[0]], *(of[each] for each in validation[:3])


def changed(root, **columns):
    """The same dataset with other values, which are given by clip."""

    def change(i, row):
        row |= {name: values[row["clip_id"]] for name, values in columns.items() if row["clip_id"] in values}

    return clipmill.open(make_dataset(root, clips=80, sources=20, media=False, change=change))


def test_near_duplicates_of_training_clips_and_copies_of_training_videos_leave_validation(tmp_path, videos):
    trained, one, other, copy = videos
    links = {one[0]: trained[0], trained[3]: other[0], one[1]: other[1]}
    # The copy begins at the second shot. Its third one was not found, and its last one is in no training video.
    links |= {copy[0]: trained[1], copy[1]: trained[2]}
    clips = changed(
        tmp_path,
        duplicate_of=links,
        start_s=dict(zip(trained + copy, (0, 3, 7, 9, 0, 4, 6.04, 11), strict=True)),
        duration_s=dict(zip(trained + copy, (3, 4, 2, 5, 4, 2, 4.96, 6), strict=True)),
    )
    assert ids(clips) - ids(clips.filter(SPLIT)) == {one[0], other[0], *copy[:3]}
    assert one[0] in ids(clips.filter(SPLIT | {"by_hand": {"drop": [trained[0]]}})), "it is the only one left"


@pytest.mark.parametrize("least_height", [1, 30])
def test_a_split_keeps_one_copy_whichever_is_better(tmp_path, videos, least_height):
    (small, large, *_), (best, worst, *_), (middling, *_), _ = videos
    nearest = {small: best, middling: best, worst: large}
    clips = changed(
        tmp_path,
        nearest_clip=nearest,
        nearest_match=dict.fromkeys(nearest, "copy"),
        near_duplicate=dict.fromkeys(nearest, 1.0),
        height={small: 20, worst: 32, middling: 34},
        duration_s=dict.fromkeys((small, large, best, worst, middling), 4.0),  # none is an excerpt
    )
    rules = {"copies": {"keep": "best"}, "height": {"min": least_height}}
    lost = ids(clips) - ids(clips.filter(rules | SPLIT))
    assert lost == {middling, worst, best if least_height == 1 else small}
    assert len(lost) == len(ids(clips) - ids(clips.filter(rules)))


def test_a_split_that_an_earlier_release_saved_keeps_its_verdicts_until_it_is_set_again(tmp_path, videos):
    (small, large, *_), copy, *_ = videos
    clips = changed(tmp_path, duplicate_of={copy[0]: small, copy[1]: large}, height={small: 20})
    dataset, split = Dataset(str(tmp_path)), SPLIT["validation_split"]
    clips.filter({"height": {"min": 30}, "validation_split": split | {"duplicates": "all"}}).save("old")
    record, rows = read_decision(dataset, "old"), read_rows(dataset, "old")
    entry = record["rules"]["validation_split"]
    del entry["duplicates"], entry["rule"]["duplicates"]
    store(dataset, record, rows.schema, rows.to_batches())

    for options, lost in (
        (("--per-source", "9"), {small, *copy}),
        (("--validation", split["fraction"]), {small, copy[1]}),
    ):
        assert run("decide", tmp_path, "--name", "old", *options).exit_code == 0
        assert ids(clips) - ids(clipmill.open(tmp_path, "old")) == lost


def in_shards(folder):
    return {name[:-4] for path in folder.glob("*.tar") for name in tarfile.TarFile(path).getnames() if ".mp4" in name}


@pytest.mark.long
def test_shards_and_trainer_folders_are_written_per_split(tmp_path):
    out = topic_dataset(tmp_path / "out")
    folder = out / "shards/default"
    decide(str(out), {}, "default")
    export(str(out), "default")
    clips = clipmill.open(out).filter(SPLIT).save("default")
    paths = clips.write_shards(shard_clips=20)
    assert sorted(paths) == sorted(map(str, folder.rglob("*.tar")))
    assert {path.name for path in folder.glob("[!.]*")} == {"README.md", "keys.json", "train", "validation"}
    for name, flags in (("train", []), ("validation", ["--split", "validation"])):
        assert in_shards(folder / name) == ids(clips.split(name)) != set()
        assert json.loads((folder / name / "index.json").read_text())["clips"] == len(clips.split(name))
        assert run("export", out, "--for", "folder", "-o", tmp_path / name, *flags).exit_code == 0
        assert {path.stem for path in (tmp_path / name).rglob("*.mp4")} == ids(clips.split(name))
    assert "in the validation split" in (tmp_path / "train/left-out.csv").read_text()
    decide(str(out), {}, "default")
    export(str(out), "default")
    assert [len(in_shards(each)) for each in (folder, folder / "train", folder / "validation")] == [84, 0, 0]
    with pytest.raises(ValueError, match="validation_split"):
        clipmill.open(out, "default").split("train")


@pytest.mark.long
def test_hugging_face_reads_the_card_and_its_splits_and_the_card_follows_a_removal(tmp_path):
    import datasets
    from huggingface_hub import DatasetCard

    out = topic_dataset(tmp_path / "out")
    clips = clipmill.open(out)
    table = clips.to_pandas()
    names = np.select([table.source_uri.str.contains(each) for each in "01"], ["CC BY 4.0", "a|b <i>"], None)
    clips = clips.join({"clip_id": table.clip_id, "license": names}).filter(
        SPLIT | {"sharpness": {"drop_highest": "10%"}}
    )
    clips.save("set").write_shards()
    path = out / "shards/set/README.md"
    card = DatasetCard.load(path)
    assert (card.data.license, card.data.size_categories) == (["cc-by-4.0", "other", "unknown"], ["n<1K"])
    train = clips.split("train").to_pandas()
    assert f"| train | {len(train)} | {train.source_id.nunique()} | {train.duration_s.sum() / 3600:.2f} |" in card.text
    for said in (
        "| a\\|b &lt;i&gt; |",
        "| not given |",
        "| farneback | ",
        "| sharpness | drop the highest 10 % | max ",
    ):
        assert said in card.text
    loaded = datasets.load_dataset(str(path.parent), streaming=True, cache_dir=str(tmp_path / "cache"))
    for name in ("train", "validation"):
        assert {row["__key__"] for row in loaded[name].decode(False)} == ids(clips.split(name))
    clipmill.remove(out, "film 1.mp4")
    assert yaml.safe_load(path.read_text().split("---")[1])["license"] == ["cc-by-4.0", "unknown"]
    assert path.read_text().partition("## Filters")[2][:-30] == card.text.partition("## Filters")[2][:-30]
    assert in_shards(path.parent / "train") | in_shards(path.parent / "validation") == ids(clipmill.open(out, "set"))
    path.write_text(mine := path.read_text().replace("# set", "# My set"))
    export(str(out), "set")
    assert path.read_text() == mine
    assert "# set" in (path.parent / "README.clipmill.md").read_text()


@pytest.mark.long
def test_the_trainer_trains_on_one_split_and_validates_on_the_other(topics):
    from model.data.overlap import on_validation_side
    from model.data.selection import select
    from model.data.table import SampleTable
    from model.training.run_file.config import DataConfig, StageConfig
    from model.training.stage_data.samples import wanted_of
    from model.training.validation import validation_clips

    clips = clipmill.open(topics).filter(SPLIT).save("split")
    clips.write_shards()
    stage = StageConfig(name="video", task="image_to_video", frames=4, height=64, width=64, steps=1, global_batch=1)
    for shards in (f"{topics}/shards/split", f"{topics}/shards/split/train/"):
        trained = SampleTable.open([shards])
        table = validation_clips(DataConfig(shards=(shards,)), stage, select(trained, wanted_of(stage))).table
        assert set(trained.table["key"].to_pylist()) == ids(clips.split("train"))
        assert set(table.table["key"].to_pylist()) == ids(clips.split("validation"))
    clipmill.open(topics).save("everything").write_shards()
    everything = SampleTable.open([f"{topics}/shards/everything"])
    side = {everything.row(number)["key"] for number in on_validation_side(everything, table.urls)}
    assert side >= ids(clips.split("validation"))
    assert side.isdisjoint(ids(clips.split("train")))


def test_the_advice_for_an_empty_split_fits_its_cause(topics):
    tiny_share = run("decide", topics, "--name", "tiny", "--validation", "0.0001%")
    assert "validation: 0 clips of 0 videos, 0.0 s; give --validation a number of videos" in tiny_share.output
    one_video = run("decide", topics, "--name", "one", "--budget", "1", "--validation", "1")
    assert "validation: 0 clips of 0 videos, 0.0 s; a split needs kept clips of two" in one_video.output


@pytest.mark.parametrize("videos", [1, 2, 3])
def test_a_number_of_validation_videos_counts_those_with_a_kept_clip(topics, videos):
    clips = clipmill.open(topics)
    done = run("decide", topics, "--name", "few", "--budget", "9", "--validation", videos)
    assert done.exit_code == 0, done.output
    filtered = clips.filter({"duration_s": {"min": 6}, "validation_split": {"videos": videos}})
    for kept in (clips.decision("few"), filtered):
        assert kept.split("validation").to_pandas().source_id.nunique() == videos
    assert not _is_outdated(Dataset(topics), "few")
    assert len(clips.filter({"validation_split": {"videos": 1000}}).split("train").to_pandas().source_id.unique()) == 1
