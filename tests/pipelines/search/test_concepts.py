"""Concepts as score columns: on real clips with a small real model, through every way in which a dataset changes."""

import math
import shutil
from unittest.mock import patch

import pytest
from click.testing import CliRunner
from PIL import Image

import clipmill
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.changes.merging.merge import Options, merge
from pipelines.commands.main import main
from pipelines.export.shards.write import export
from pipelines.search import concept, towers
from pipelines.search import concept_columns as store
from pipelines.search.find import Finder, Question
from pipelines.spec import SpecError
from tests.chat_server import MODEL, ChatServer, said, serving
from tests.media import Shot, film_frames, make_film
from tests.pipelines.catalog.topics import topic_job
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.pipelines.job.kill_points import files, files_with
from tests.pipelines.many_files import in_files, table_sizes

SETTINGS = {"scores": {"motion": "off", "text": "off"}, "shards": {"write": False}}
EMBEDDED = SETTINGS | {"models": {"roles": {"similarity": "clip_vit_b32_openai"}}}
SHOTS = {"first/rabbit": ("bunny", 60), "first/taxi": ("bikes.1", 30), "later/taxi2": ("bikes.1", 34)}


@pytest.fixture(scope="module", autouse=True)
def here():
    with in_process() as executor, pytest.MonkeyPatch.context() as changed:
        changed.setattr(concept, "SEARCH_MODEL", "clip_vit_b32_openai")  # a fifth of the work
        yield executor


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    folder = tmp_path_factory.mktemp("videos")
    for name, shot in SHOTS.items():
        (folder / name).parent.mkdir(exist_ok=True)
        make_film(folder / f"{name}.mp4", [Shot(*shot)], size=(256, 144))
    return folder


@pytest.fixture(scope="module")
def embedded(videos, tmp_path_factory):
    return curate(job(videos / "first", tmp_path_factory.mktemp("embedded") / "out", **EMBEDDED)).storage.local()


@pytest.fixture
def out(embedded, tmp_path):
    return shutil.copytree(embedded, tmp_path / "out")


def run(*arguments, exit_code=0):
    result = CliRunner().invoke(main, ["concept", *map(str, arguments)], catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output


def by_video(root, column):
    rows = clipmill.open(root).to_arrow(["source_uri", column]).to_pylist()
    return {row["source_uri"].rpartition("/")[2].removesuffix(".mp4"): row[column] for row in rows}


def likely(root, name, least=0.5):
    return {video for video, value in by_video(root, name).items() if value >= least}


def test_words_give_a_column_that_rules_take_and_missing_embeddings_are_computed(videos, tmp_path):
    out = curate(job(videos / "first", tmp_path / "out", **SETTINGS)).storage.local()
    said = run(out, "cab", "--text", "a car")
    assert "embedding with clip_vit_b32_openai, 0/2 clips" in said
    assert "cab: 1 of 2 scored clips have 0.5 or more" in said
    clips = clipmill.open(out)
    assert clips.decide({"cab": {"min": 0.5}}, "cabs")["clips"]["kept"] == 1
    assert clips.decision("cabs").to_arrow(["clip_id"])["clip_id"].to_pylist() == [by_video(out, "clip_id")["taxi"]]
    assert clips.search("a car")[0].clip_id == by_video(out, "clip_id")["taxi"]
    assert "cab  “a car”" in run(out)

    assert "decision cabs: 2 of 2" in run(out, "cab", "--yes", by_video(out, "clip_id")["rabbit"])
    assert "the rules of cabs use cab" in run(out, "cab", "--delete", exit_code=2)


def test_clips_and_images_are_examples_and_can_be_taken_back(out, here, tmp_path, monkeypatch):
    monkeypatch.setattr(concept, "SEARCH_MODEL", "siglip2_b16")
    Image.fromarray(film_frames("bigbuckbunny.mp4", 2, step=10)[1]).save(image := tmp_path / "hero.png")
    taxi, decoded = by_video(out, "clip_id")["taxi"], len(here.stored)
    assert "is less accurate; to embed all clips" in run(out, "hero", "--yes", image, "--no", taxi)
    assert likely(out, "hero") == {"rabbit"}
    assert by_video(out, "hero")["taxi"] == 0
    assert "examples: 1 yes, 1 no" in run(out)
    assert "hero would have neither words nor an example" in run(out, "hero", "--reset", image, exit_code=2)
    run(out, "hero", "--reset", taxi)
    assert "examples: 1 yes, 0 no" in run(out)
    assert len(here.stored) == decoded

    concept.define(
        Dataset(out), "hero", concept.definition(None, None, yes=[image, taxi], no=(), reset=(), decision=None)
    )
    run(out, "hero", "--delete")
    assert not [name for name in clipmill.open(out).columns if name.startswith("hero")]
    assert not clipmill.open(out).examples("hero")
    assert not list(out.glob("concepts/*/*"))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["width", "--text", "wide"], "the name width is in use"),
        (["My Cat", "--text", "a cat"], "concepts.My Cat: a concept's name has lowercase letters"),
        (["cat"], "has no concept cat; give it a text"),
        (["cat", "--text", " "], "concepts.cat.text"),
        (["cat", "--text", "a cat", "--ask", "A cat?"], "either text or ask"),
        (["cat", "--yes", "0" * 32], "no clip has the id"),
        (["cat", "--yes", "cat.png"], "neither the id of a clip nor an image"),
        (["cat", "--yes", "0" * 32, "--no", "0" * 32], "two different answers"),
        (["cat", "--text", "a cat", "--decision", "absent"], "absent"),
        (["--text", "a cat"], "give the concept a NAME"),
    ],
)
def test_bad_input_is_named_and_changes_nothing(out, arguments, message):
    before = files(out)
    assert message in run(out, *arguments, exit_code=2)
    assert files(out) == before


def test_added_videos_get_the_concept_and_a_job_without_changes_rewrites_nothing(out, videos, monkeypatch):
    clipmill.open(out).concept("cab", yes=[by_video(out, "clip_id")["taxi"]], progress=False)
    spec = job(videos / "later", out, **SETTINGS)  # it names neither the concept nor its model
    curate(spec, add=True)
    assert likely(out, "cab") == {"taxi", "taxi2"}
    monkeypatch.setattr(store, "_write_file", None)
    run(out, "cab")


def test_words_and_images_are_embedded_once_and_the_column_is_what_a_search_finds(out, videos, tmp_path, monkeypatch):
    Image.fromarray(film_frames("bigbuckbunny.mp4", 1)[0]).save(image := tmp_path / "no.png")
    clips = clipmill.open(out).concept("plain", "a car", progress=False).concept("cab", "a car", no=image)
    found = Finder(Dataset(out), clips.catalog.now()).find(Question("a car"), 2).likeness
    assert sorted(by_video(out, "plain").values(), reverse=True) == pytest.approx(found, abs=1e-4)

    monkeypatch.setattr(towers, "_load", None)
    run(out, "cab", "--yes", by_video(out, "clip_id")["taxi"])
    curate(job(videos / "later", out, **SETTINGS), add=True)
    assert likely(out, "cab") == {"taxi", "taxi2"}
    run(out, "cab", "--reset", image)
    assert len(list(out.glob("concepts/cab/*"))) == 1  # of the words


@pytest.mark.long
def test_a_spec_defines_it_and_a_merge_scores_all_parts_with_all_examples(out, videos, tmp_path):
    defined = {"concepts": {"cab": {"text": "a car"}}, "decision": {"rules": {"cab": {"min": 0.15}}}}
    later = curate(job(videos / "later", tmp_path / "later", **EMBEDDED, **defined)).storage.local()
    assert len(clipmill.open(later, "default")) == 1
    taxi = by_video(out, "clip_id")["taxi"]
    Image.fromarray(film_frames("bigbuckbunny.mp4", 1)[0]).save(image := tmp_path / "no.png")
    clipmill.open(out).concept("mine", yes=taxi, no=image, progress=False)
    whole = merge([str(out), str(later)], str(tmp_path / "all"), Options()).dataset.storage.local()
    assert likely(whole, "cab", 0.15) == likely(whole, "mine") == {"taxi", "taxi2"}  # the small model is never sure
    assert clipmill.open(whole).examples("mine") == {taxi: True}
    assert "mine  examples: 1 yes, 1 no" in run(whole)

    with pytest.raises(SpecError, match="it needs embeddings"):
        job(videos, tmp_path / "plain", **SETTINGS, **defined)


@pytest.mark.long
def test_partitions_give_the_values_of_one_job(out, videos, tmp_path):
    run(out, "cab", "--text", "a car")
    first, defined = str(videos / "first"), EMBEDDED | {"concepts": {"cab": {"text": "a car"}}}
    parts = [str(tmp_path / f"part-{number}") for number in range(2)]
    for number, part in enumerate(parts):
        curate(job(first, part, input={"uris": [first], "partition": f"{number}/2"}, **defined))
    with patch.object(towers, "_load", None):
        whole = merge(parts, str(tmp_path / "all"), Options()).dataset.storage.local()
    assert by_video(whole, "cab") == pytest.approx(by_video(out, "cab"), abs=1e-3)


@pytest.mark.long
def test_an_example_follows_a_split_and_a_join_and_goes_with_its_video(out):
    clips, ids = clipmill.open(out), by_video(out, "clip_id")
    clips.concept("hero", yes=[ids["rabbit"]], no=[ids["taxi"]], progress=False)
    first, second = (clip.clip_id for clip in clips.split_clip(ids["rabbit"], 1.6))
    assert clips.examples("hero") == {first: True, second: True, ids["taxi"]: False}
    (note,) = store.update_concepts(concept.stored_spec(Dataset(out)), Dataset(out))  # as every job does
    assert "corrected clips (2) have the values of their earlier frames" in note
    clips.concept("hero", no=[first], progress=False)
    assert [clips[each]["hero"] for each in (first, second)] == [0, 1]
    assert not store.update_concepts(concept.stored_spec(Dataset(out)), Dataset(out))
    with pytest.warns(UserWarning, match="a yes wins.* concept hero"):
        joined = clips.join_clips(first, second).clip_id
    assert clips.examples("hero") == {joined: True, ids["taxi"]: False}

    clipmill.remove(out, "rabbit.mp4")
    assert clipmill.open(out).examples("hero") == {ids["taxi"]: False}
    assert files_with(out, [each.encode() for each in (first, second, joined)]) == {"removed.jsonl"}
    assert "neither words nor an example" in run(out, "hero", exit_code=2)


@pytest.mark.long
def test_a_large_dataset_is_scored_file_by_file_and_other_decisions_stay(tmp_path):
    root = in_files(topic_job(tmp_path / "topics"), 10)
    with table_sizes(10, small_files=2):
        clips = clipmill.open(root)
        cars = {clip.clip_id for clip in clips.where("caption~cars")}
        kept = clips.decide({"sharpness": {"min": 5}}, "sharp")["clips"]["kept"]
        clips.concept("car", yes=min(cars), progress=False)
        clips.decide({"balance": {"budget": len(cars), "best": "car:high"}}, "best")
        assert {clip.clip_id for clip in clips.decision("best")} == cars
        assert {clip.clip_id for clip in clips.filter({"car": {"min": 0.5}})} == cars
        assert export(str(root), "sharp")["clips"] == kept


@pytest.mark.long
def test_a_dataset_whose_job_was_interrupted_loses_no_clip_to_a_concept(out, videos):
    spec = job(videos / "later", out, **EMBEDDED)
    with patch("pipelines.job.closing.compact", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        curate(spec, add=True)
    clipmill.open(out).concept("cab", yes=by_video(out, "clip_id")["taxi"], progress=False)
    assert likely(out, "cab") == {"taxi", "taxi2"}
    curate(spec, add=True)
    assert likely(out, "cab") == {"taxi", "taxi2"}
    assert len(clipmill.open(out)) == len(SHOTS)


def test_clips_that_are_embedded_later_get_a_value_also_after_an_interruption(videos, tmp_path, monkeypatch):
    monkeypatch.setattr(concept, "SEARCH_MODEL", "clip_vit_b32_openai")
    out = curate(job(videos / "first", tmp_path / "out", **SETTINGS)).storage.local()
    clips = clipmill.open(out)
    clips.decide({"duration_s": {"min": 2}}, "long")
    clips.concept("hero", yes=by_video(out, "clip_id")["rabbit"], decision="long", progress=False)
    assert by_video(out, "hero_error") == {"rabbit": None, "taxi": "no_embedding"}
    with patch("pipelines.job.closing.compact", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        clips.concept("hero", progress=False)
    clips.concept("hero", progress=False)
    assert by_video(out, "hero_error") == {"rabbit": None, "taxi": None}


def answered(**probabilities):
    status, headers, body = said(max(probabilities, key=probabilities.get))
    tokens = [{"token": token, "logprob": math.log(each)} for token, each in probabilities.items()]
    body["choices"][0]["logprobs"] = {"content": [tokens[0] | {"top_logprobs": tokens}]}
    return status, headers, body


@pytest.fixture
def server(out):
    with serving(ChatServer()) as server:
        chat = {"chat": {"base_url": server.url, "model": MODEL}, "roles": {"caption_short": "chat"}}
        Dataset(out).storage.write("job.yaml", job("/videos", out, **SETTINGS, models=chat).as_yaml().encode())
        yield server


def test_a_question_stores_the_probability_of_yes_and_can_be_limited_to_kept_clips(out, server):
    server.answer = lambda body: answered(Yes=0.5, yes=0.1, No=0.2, The=0.2)
    clips = clipmill.open(out)
    clips.decide({"duration_s": {"min": 2}}, "long")
    run(out, "outdoors", "--ask", "Is this outdoors?", "--decision", "long")
    assert by_video(out, "outdoors") == {"rabbit": pytest.approx(0.75), "taxi": None}
    assert "Is this outdoors? Answer yes or no." in str(server.asked[-1]["messages"])
    assert set(by_video(out, "caption_short").values()) == {None}

    server.answer = lambda body: answered(Maybe=0.99, No=0.01)
    assert "not scored (2): no_answer" in run(out, "outdoors", "--ask", "Is this indoors?", exit_code=2)
    assert "takes no examples" in run(out, "outdoors", "--yes", by_video(out, "clip_id")["taxi"], exit_code=2)


def test_a_server_without_log_probabilities_is_named_before_any_work(out, server):
    assert "gives no log-probabilities" in run(out, "outdoors", "--ask", "Is this outdoors?", exit_code=2)
    assert "has no concept yet" in run(out, exit_code=2)
