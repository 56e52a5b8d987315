"""What opens a private store stays out of all that people read or publish. The secrets here are made up."""

import base64
import json
import logging
import shutil
import tarfile

import pytest
from click.testing import CliRunner

import clipmill
from curation.dataset.telemetry import JsonLines
from curation.fetch.passwords import Passwords
from curation.url_secrets import has_secrets, without_passwords, without_secrets
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.transaction import transaction
from pipelines.commands.main import main
from pipelines.errors import Refused
from pipelines.export.shards import _samples
from pipelines.export.shards.write import export
from pipelines.inputs.found import Found
from pipelines.job.output import open_output
from pipelines.spec.changes import resolve
from pipelines.store.input_changes import rename_sources
from pipelines.trainers.run import Order, export_for
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.pipelines.job.kill_points import files_with
from tests.pipelines.job.web_server import web_server
from tests.pipelines.together.numbered_videos import write_video

SECRET = "madeup"
RANDOM = "a1B2c3D4e5F6g7H8i9J0k1"
KEYS = {"scores": {"text": "off", "motion": "off"}}


@pytest.mark.parametrize(
    ("given", "shown"),
    [
        ("https://me:p@ss@h/a.mp4", "https://h/a.mp4"),
        ("HTTP://token@h:80/a.mp4", "HTTP://h:80/a.mp4"),
        ("s3://KEY:se/cr+et@bucket/a.mp4", "s3://bucket/a.mp4"),
        ("https://h/a.mp4?X-Amz-Date=1&X-Amz-Credential=k%2Fs3&X-Amz-Signature=f&versionId=7", "https://h/a.mp4?versionId=7"),
        ("https://h/a.mp4?Expires=1&Signature=a/b~&Key-Pair-Id=K", "https://h/a.mp4"),
        ("https://h/a.mp4?sv=2022&sp=r&se=2030-01-01T00:00:00Z&sr=b&sig=a%3D", "https://h/a.mp4"),
        ("https://h/a.mp4?hdnts=exp=1~acl=/*~hmac=ab", "https://h/a.mp4"),
        (f"https://h/get?id={RANDOM}&hm={RANDOM}&key={RANDOM}", f"https://h/get?id={RANDOM}"),
        ("https://h/get?url=https%3A%2F%2Fg%2Fa%3Fsig%3Dx&n=1#access_token=x", "https://h/get?n=1"),
        ("https://h/eyJa.eyJb.c/a.mp4", "https://h/REDACTED/a.mp4"),
        ("tar://a@b.mp4::https://me:pw@h/0.tar?token=x#1a2b3c4d", "tar://a@b.mp4::https://h/0.tar#1a2b3c4d"),
        ("https://h/my cat.mp4?api_key=x: 403, url='https://h/b?sig=x'", "https://h/my cat.mp4: 403, url='https://h/b'"),
    ],
)  # fmt: skip
def test_secrets_are_taken_out(given, shown):
    assert without_secrets(given) == shown
    assert without_secrets(shown) == shown


@pytest.mark.parametrize(
    "text",
    [
        "https://www.youtube.com/watch?v=dQw4w9WgXcQ&t=5",
        "https://h:8080/@channel/a.mp4?expires=1",
        "abfs://container@account.dfs.core.windows.net/a.mp4",
        "/videos/why?token=1.mp4",
        "Is it https://example.org? Write to me:you@example.org #tag",
    ],
)
def test_other_text_stays(text):
    assert without_secrets(text) == text


def write_list(root, server, signature):
    login = server.url.replace("://", f"://reader:{SECRET}@")
    rows = [
        f"{login}/0.mp4",
        *(f"{server.url}/{name}.mp4?X-Amz-Signature={SECRET}/{signature}" for name in (1, "gone")),
    ]
    lines = ["url,caption,poster", *(f"{row},a video,{server.url}/a.jpg?sig={SECRET}" for row in rows)]
    (root / "list.csv").write_text("\n".join(lines))


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    root = tmp_path_factory.mktemp("secrets")
    for video in range(2):
        write_video(root / f"{video}.mp4", video)
    with web_server(root) as server, in_process():
        write_list(root, server, "first")
        curate(job(root / "list.csv", root / "out", **KEYS))
        yield root, server


@pytest.fixture
def out(served, tmp_path):
    return shutil.copytree(served[0] / "out", tmp_path / "out")


def leaks(folder):
    return {name.partition("/")[0] for name in files_with(folder, [SECRET.encode()])}


def test_only_the_tables_hold_them(out, tmp_path):
    export_for(clipmill.open(out).dataset, Order("folder"), tmp_path / "folder")
    assert leaks(out) == {"clips", "sources"}
    assert not leaks(tmp_path / "folder")
    assert "/1.mp4" in (tmp_path / "folder/columns.csv").read_text()
    for words in (["browse", str(out)], ["browse", str(out), "--json"], ["remove", str(out), "1.mp4", "--dry-run"]):
        printed = CliRunner().invoke(main, words).output
        assert "1.mp4" in printed
        assert SECRET not in printed


def test_the_next_export_replaces_shards_that_hold_them_and_warns(out, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(_samples, "without_secrets", str)
        export(str(out), "default", layout="append")
    assert "shards" in leaks(out)
    (warning,) = export(str(out), "default")["warnings"]
    assert "earlier exports" in warning
    assert "shards" not in leaks(out)


@pytest.mark.parametrize("query", ["", f"?X-Amz-Signature={SECRET}/first", "?X-Amz-Signature=renewed"])
def test_remove_takes_a_url_with_any_signature(served, out, query):
    url = served[1].url
    assert clipmill.open(out).where(source=f"{url}/1.mp4{query}")
    assert len(clipmill.remove(out, f"{url}/1.mp4{query}").sources) == 1
    assert {without_secrets(clip.source_uri) for clip in clipmill.open(out)} == {f"{url}/0.mp4"}


def test_a_video_that_is_signed_again_is_not_downloaded_again(served, out):
    root, server = served
    write_list(root, server, "second")
    server.requests.clear()
    curate(job(root / "list.csv", out, **KEYS))
    assert not [path for _, method, path in server.requests if method == "GET" and "/1.mp4" in path]
    assert all(clip.source_uri.endswith("second") for clip in clipmill.open(out).where(source="1.mp4"))


def test_errors_and_logs_leave_them_out(served, tmp_path):
    url = f"{served[1].url}/no.csv?token={SECRET}"
    with pytest.raises(Refused, match=r"no\.csv: "):
        curate(job(url, tmp_path / "out"))
    record = logging.makeLogRecord({"msg": f"read {url}", "ids": {"source_uri": url}})
    assert json.loads(JsonLines().format(record))["source_uri"] == f"{served[1].url}/no.csv"
    assert SECRET not in JsonLines().format(record)


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ("https://me:p@ss@h/a.mp4", "https://me:***@h/a.mp4"),
        ("sftp://me:se/cr+et@h/a.mp4", "sftp://me:***@h/a.mp4"),
        ("https://token@h/a.mp4", "https://3c469e9d:***@h/a.mp4"),
        ("https://h/get?id=7&Password=x%26y&n=2", "https://h/get?id=7&Password=***&n=2"),
        ("tar://a@b.mp4::https://me:pw@h/0.tar", "tar://a@b.mp4::https://me:***@h/0.tar"),
    ],
)
def test_passwords_are_hidden_and_restored(given, stored):
    passwords = Passwords()
    passwords.hide("https://me:another@h/b.mp4")
    assert (passwords.hide(given), without_passwords(stored), passwords.restore(stored)) == (stored, stored, given)
    assert (has_secrets(given), has_secrets(stored)) == (True, False)


class PrivateSite:
    """Videos, a list of them and an archive, which are served only with the present password."""

    def __init__(self, root):
        self.password, self.refused = SECRET, []
        for video in range(4):
            write_video(root / f"{video}.mp4", video)
        shutil.copy(root / "0.mp4", root / "copy.mp4")
        with tarfile.open(root / "more.tar", "w") as archive:
            archive.add(root / "2.mp4", "2.mp4")
        poster = f"https://ann:{SECRET}@example.org/a.jpg"
        (root / "list.csv").write_text("url,poster\n" + "".join(f"{n}.mp4,{poster}\n" for n in (0, "copy", 1, "gone")))

    def check(self, request):
        if request.headers["Authorization"] == f"Basic {base64.b64encode(f'ann:{self.password}'.encode()).decode()}":
            return False
        self.refused.append(request.path)
        return request.answer(401)

    def url(self, name):
        return f"{self.server.url.replace('://', f'://ann:{self.password}@')}/{name}"

    def run(self, *words):
        """Return what the command prints, and the videos that it downloads."""
        self.server.requests.clear()
        result = CliRunner().invoke(main, list(map(str, words)))
        assert (result.exit_code, self.refused) == (0, []), result.output
        assert SECRET not in result.output
        downloads = {path for _, method, path in self.server.requests if method == "GET" and ".mp4" in path}
        return result.output, downloads - {"/gone.mp4"}  # which the listing asks for


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.chdir(tmp_path)
    site = PrivateSite(tmp_path)
    with web_server(tmp_path, site.check) as site.server, in_process():
        site.curate = ["curate", "-o", "out", "--set", "scores.text=off", "--preset", "none"]
        site.run(*site.curate, site.url("list.csv"))
        yield site


def statuses(out):
    return sorted(Dataset(out).sources()["status"].to_pylist())


def test_no_file_has_a_password_while_a_dataset_resumes_grows_and_loses_a_video(site, tmp_path, monkeypatch):
    out = tmp_path / "out"
    assert (statuses(out), leaks(out)) == (["duplicate", "failed", "ok", "ok"], set())
    assert site.run(*site.curate, site.url("list.csv"))[1] == set()
    assert site.run("curate", "out/job.yaml")[1] == set()
    site.run("curate", site.url("more.tar"), "-o", "out", "--add")
    site.run("remove", "out", site.url("1.mp4"), "--yes")
    site.password = f"{SECRET}-changed"
    assert site.run("curate", site.url("list.csv"), site.url("more.tar"), "-o", "out", "--add")[1] == set()
    site.run("score", "out")
    (tmp_path / "mine.csv").write_text(f"clip_id,page\n{Dataset(out).clips()['clip_id'][0]},{site.url('a.html')}\n")
    site.run("join", "out", "mine.csv")
    site.run("merge", "out", "-o", "all")
    assert (statuses(out).count("ok"), leaks(out), leaks(tmp_path / "all")) == (2, set(), set())
    assert {path.stat().st_mode & 0o77 for path in tmp_path.glob("config/clipmill/passwords/*")} == {0}

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "somebody else"))
    said, _ = site.run("curate", site.url("3.mp4"), "-o", "out", "--add")
    assert "list.csv is left out: a dataset stores no password or token" in " ".join(said.split())
    assert (statuses(out).count("ok"), leaks(out)) == (3, set())


@pytest.mark.parametrize("is_old", [False, True])
def test_job_yaml_has_no_token_and_its_job_still_finds_its_inputs(served, tmp_path, monkeypatch, is_old):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    urls = [f"{served[1].url}/0.mp4?token={SECRET}{number}" for number in range(2)]
    out = tmp_path / "out"
    spec = job(urls[0], out, **KEYS).with_input(uris=urls)
    open_output(spec).make_folder("sources")
    if is_old:
        shutil.rmtree(tmp_path / "config")
        (out / "job.yaml").write_text(spec.as_yaml(passwords=True))
        (out / "format.json").write_text('{"format": 10}')
        with transaction(Dataset(out)):
            pass
    assert not leaks(out)
    assert resolve(str(out), ()).input.uris == urls
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "somebody else"))
    open_output(spec)
    assert not leaks(out)


def test_an_old_dataset_keeps_its_passwords_until_the_home_folder_can(site, tmp_path, monkeypatch):
    job = tmp_path / "out/job.yaml"
    job.write_text(job.read_text().replace("***", SECRET))
    (tmp_path / "out/format.json").unlink()
    (tmp_path / "full").touch()
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "full"))
    for command in ("edit tag out seen --all", "curate -o out --add", "score out"):
        site.run(*command.split())
        assert SECRET in job.read_text(), command
    (tmp_path / "full").unlink()
    site.run("edit", "tag", "out", "again", "--all")
    assert (leaks(job.parent), leaks(tmp_path / "full")) == (set(), {"clipmill"})


def test_the_next_job_takes_the_passwords_out_of_an_old_dataset_and_keeps_its_clips(site, tmp_path, monkeypatch):
    out = tmp_path / "out"
    site.run("remove", "out", "1.mp4", "--yes")
    before = Dataset(out).clips().select(["clip_id", "source_uri"])
    rows = Dataset(out).sources().to_pylist()
    versions = {row["source_uri"]: row["file_version"] for row in rows}
    whole = {uri: Found(uri.replace("***", SECRET), None, None, version) for uri, version in versions.items()}
    rename_sources(Dataset(out), whole)
    for name in ("job.yaml", "removed.jsonl"):
        (out / name).write_text((out / name).read_text().replace("***", SECRET))
    (out / "format.json").unlink()
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "after the upgrade"))
    assert leaks(out) == {"job.yaml", "removed.jsonl", "clips", "sources"}
    assert len(clipmill.open(out)) == len(before)
    assert site.run("curate", "-o", "out", "--add")[1] == set()
    assert (Dataset(out).clips().select(["clip_id", "source_uri"]), leaks(out)) == (before, set())
