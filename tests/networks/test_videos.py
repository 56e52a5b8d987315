"""The lists of training videos say what may be trained on, and one command downloads them."""

import functools
import hashlib
import json
import sys
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.networks import videos as training_videos
from tests.networks.videos import LISTS, file_url, find_files, may_train_on

pytestmark = pytest.mark.quick
PAGE = "https://github.com/owner/name/blob"


@pytest.fixture
def served(tmp_path):
    """The address of a server for the files in `tmp_path`."""
    handler = functools.partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def run(monkeypatch):
    def exit_code(*arguments):
        monkeypatch.setattr(sys, "argv", ["training_videos", *map(str, arguments)])
        with pytest.raises(SystemExit) as ended:
            training_videos.main()
        return ended.value.code

    return exit_code


def entry(address, name, **more):
    """Of a file whose content is its name."""
    return {"source": f"{address}/{name}.mp4", "sha256": hashlib.sha256(name.encode()).hexdigest(), **more}


def test_only_the_files_that_were_labelled_are_kept(served, run, tmp_path, capsys):
    (tmp_path / "a b.mp4").write_text("a b")
    (tmp_path / "changed.mp4").write_text("other content")
    videos = [entry(served, name) for name in ("a b", "changed", "gone")]
    (tmp_path / "list.json").write_text(json.dumps(videos))
    assert run(tmp_path / "list.json", tmp_path / "videos") == 1
    printed = capsys.readouterr().out
    assert "has changed" in printed
    assert "404" in printed
    (kept,) = (tmp_path / "videos").iterdir()
    assert find_files(videos, tmp_path / "videos") == {kept: videos[0]}


def test_a_networks_list_gives_no_non_commercial_video_and_resumes(served, run, tmp_path, monkeypatch):
    for name in ("free", "limited"):
        (tmp_path / f"{name}.mp4").write_text(name)
    videos = [entry(served, "free"), entry(served, "limited", licence="CC-BY-NC-4.0 (non-commercial)")]
    (tmp_path / "list.json").write_text(json.dumps(videos))
    monkeypatch.setitem(LISTS, "overlays", tmp_path / "list.json")
    assert run("overlays", tmp_path / "videos") == 0
    (kept,) = (tmp_path / "videos").iterdir()
    kept.write_text("damaged")
    assert run("overlays", tmp_path / "videos") == 0
    (tmp_path / "free.mp4").unlink()
    assert run("overlays", tmp_path / "videos") == 0
    assert kept.read_text() == "free"


@pytest.mark.parametrize("text", [None, "[", "{}", "[]", "[1]", '[{"sha256": "0"}]', '[{"source": "a", "sha256": 1}]'])
def test_a_bad_list_is_named(text, run, tmp_path, capsys):
    if text:
        (tmp_path / "list.json").write_text(text)
    assert run(tmp_path / "list.json", tmp_path / "videos") == 2
    assert f"cannot use the list {tmp_path / 'list.json'}" in capsys.readouterr().err
    assert not (tmp_path / "videos").exists()


def test_a_page_on_github_gives_the_address_of_its_file():
    assert file_url(f"{PAGE}/HEAD/blob/a%20b.mp4") == "https://github.com/owner/name/raw/HEAD/blob/a%20b.mp4"


def test_only_a_pinned_address_may_be_trained_on():
    assert may_train_on(entry(f"{PAGE}/{'0' * 40}", "a"))
    assert not may_train_on(entry(f"{PAGE}/HEAD", "a"))
    assert not may_train_on(entry(f"{PAGE}/main", "a"))


def test_every_listed_video_is_pinned_and_has_no_non_commercial_licence():
    for video in (video for file in LISTS.values() for video in json.loads(file.read_text())):
        assert may_train_on(video), video["source"]
        assert not any(word in video["licence"] for word in ("-NC", "academic", "research", "S-Lab"))


def test_the_segments_of_a_stream_become_one_file(served, run, tmp_path):
    for name in ("init.mp4", "1.m4s", "2.m4s"):
        (tmp_path / name).write_text(name[0])
    segments = {"init": "init.mp4", "pattern": "{}.m4s", "first": 1, "count": 2}
    (tmp_path / "list.json").write_text(json.dumps([entry(served, "i12", segments=segments)]))
    assert run(tmp_path / "list.json", tmp_path / "videos") == 0
    assert [path.read_text() for path in (tmp_path / "videos").iterdir()] == ["i12"]
