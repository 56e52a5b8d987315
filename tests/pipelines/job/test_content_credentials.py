"""What a video declares in its C2PA manifest reaches its clips, the report and the dataset card."""

import datetime
import io
import json
import re
import shutil

import c2pa
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

import clipmill
from curation.errors import CannotDecode
from curation.fetch.content_credentials import _MANIFEST_UUID, _OFFLINE, Declarations, read_declarations
from curation.fetch.opt_out import COLUMN, SKIP
from curation.fetch.pace import Pace
from pipelines.api.whole_job import curate
from tests.curation.footage.footage_videos import ffmpeg
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job
from tests.pipelines.job.web_server import web_server
from tests.references import ROOT
from workers.source_files import SourceFiles

GENERATED = "trainedAlgorithmicMedia"
REFUSAL = "cawg.ai_training=notAllowed"


def created(term):
    action = {"action": "c2pa.created", "digitalSourceType": f"http://cv.iptc.org/newscodes/digitalsourcetype/{term}"}
    return {"label": "c2pa.actions", "data": {"actions": [action]}}


def permission(directive):
    name, use = directive.split("=")
    return {"label": f"{name[:4]}.training-mining", "data": {"entries": {name: {"use": use}}}}


def new_signer():
    """Return a signer with a new certificate, and without a time server."""
    key, issuer = Ed25519PrivateKey.generate(), Ed25519PrivateKey.generate()
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    names = map(x509.Name.from_rfc4514_string, ("CN=issuer,O=test", "CN=signer,O=test"))
    builder = x509.CertificateBuilder(*names, key.public_key(), 1, now - day, now + day)
    for extension in (
        x509.KeyUsage(True, *[False] * 8),  # only signatures
        x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.EMAIL_PROTECTION]),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key()),
    ):
        builder = builder.add_extension(extension, critical=False)
    certificate = builder.sign(issuer, None).public_bytes(Encoding.PEM).decode()
    return c2pa.Signer.from_callback(key.sign, c2pa.C2paSigningAlg.ED25519, certificate, tsa_url=None)


def signed(video, *assertions, ingredient=None, remote_url=None, media_type="video/mp4"):
    out = io.BytesIO()
    with c2pa.Context.from_dict(_OFFLINE) as context:
        builder = c2pa.Builder({"assertions": assertions}, context=context)
        if ingredient:
            builder.add_ingredient({"relationship": "componentOf"}, "video/mp4", io.BytesIO(ingredient))
        if remote_url:
            builder.set_remote_url(remote_url)
            builder.set_no_embed()
        builder.sign(new_signer(), media_type, io.BytesIO(video), out)
    return out.getvalue()


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    path = tmp_path_factory.mktemp("plain") / "plain.mp4"
    ffmpeg("-f lavfi -i testsrc2=s=96x64:r=10:d=2 -pix_fmt yuv420p", path)
    return path.read_bytes()


@pytest.fixture
def read(tmp_path):
    def declarations(video):
        (tmp_path / "video").write_bytes(video)
        return read_declarations(str(tmp_path / "video"))

    return declarations


def test_an_edit_does_not_hide_a_generated_ingredient(plain, read):
    edited = signed(plain, created("composite"), ingredient=signed(plain, created(GENERATED)))
    assert read(edited) == Declarations(f"composite, {GENERATED}")


@pytest.mark.parametrize(
    ("directive", "opts_out"),
    [
        ("cawg.ai_generative_training=notAllowed", True),
        ("c2pa.data_mining=constrained", True),
        ("cawg.ai_training=allowed", False),
        ("cawg.ai_inference=notAllowed", False),
    ],
)
def test_only_a_refusal_of_training_is_an_opt_out(plain, read, directive, opts_out):
    found = read(signed(plain, created("digitalCapture"), permission(directive)))
    assert found.opt_outs == ({directive} if opts_out else set())


def test_a_file_that_ends_anywhere_raises_nothing(plain, read):
    video = signed(plain, created(GENERATED))
    found = {read(video[:end]).source_type for end in range(0, len(video), 199)}
    assert found - {GENERATED} == {"unknown", "unreadable"}


def test_a_remote_manifest_is_not_fetched(plain, read, tmp_path):
    requests = []
    with web_server(tmp_path, requests.append) as server:
        video = signed(plain, created(GENERATED), remote_url=f"{server.url}/manifest.c2pa")
        assert read(video).source_type == "unknown"
        box = b"uuid" + _MANIFEST_UUID + bytes(4) + b"other\0" + bytes(8)  # so that the library gets the file
        assert read(video + (len(box) + 4).to_bytes(4) + box).source_type == "unreadable"
    assert not requests


def test_a_files_opt_out_counts_like_its_servers(plain, tmp_path):
    def columns(uri, place):
        with SourceFiles().opened(uri, {}, {}, place, Pace()) as (source, _):
            return source.columns

    video = signed(plain, created("digitalCapture"), permission(REFUSAL))
    with web_server(tmp_path, lambda request: request.answer(200, video, X_Robots_Tag="noai")) as server:
        assert columns(f"{server.url}/a.mp4", {}) == {COLUMN: f"{REFUSAL}, noai"}
    (tmp_path / "a.mp4").write_bytes(video)
    with pytest.raises(CannotDecode, match="its C2PA manifest opts out"):
        columns(str(tmp_path / "a.mp4"), {SKIP: True})


def test_a_job_stores_and_counts_declarations_and_the_manuals_rule_drops_generated_video(plain, tmp_path):
    generated = signed(plain, created(GENERATED), permission(REFUSAL))
    videos = {GENERATED: generated, "none": plain, "unreadable": generated.replace(b"jumd", b"junk")}
    (folder := tmp_path / "videos").mkdir()
    for name, video in videos.items():
        (folder / f"{name}.mp4").write_bytes(video)
    out, shown = tmp_path / "out", []
    inputs = {"uris": [str(folder)], "opt_out": "record"}
    with in_process():
        dataset = curate(job(folder, out, input=inputs, scores={"text": "off", "motion": "off"}), show=shown.append)
    stored = {row["c2pa_source_type"]: row["source_uri"] for row in dataset.clips().to_pylist()}
    assert stored == {name: str(folder / f"{name}.mp4") for name in videos}
    assert any("1 video opt out" in each for each in shown[-1].warnings)
    assert f"| {GENERATED} | 1 | 1 |" in (out / "shards/default/README.md").read_text()
    assert f'"c2pa_source_type":"{GENERATED}"'.encode() in next(out.glob("shards/default/*.tar")).read_bytes()
    assert f"1 {GENERATED}; 1 unreadable." in next(out.rglob("*.html")).read_text()

    (rule,) = re.findall("`(c2pa_source_type: .*)`", (ROOT / "docs/reference/inputs.md").read_text())
    (tmp_path / "rules.yaml").write_text(rule)
    kept = clipmill.open(out).filter(tmp_path / "rules.yaml")
    assert {clip.source_uri for clip in kept} == {stored["none"], stored["unreadable"]}


CONTAINERS = {
    "mp4": ("video/mp4", "-pix_fmt yuv420p"),
    "fragmented.mp4": ("video/mp4", "-pix_fmt yuv420p -g 1 -movflags frag_keyframe+empty_moov"),
    "mov": ("video/quicktime", "-pix_fmt yuv420p"),
    "avi": ("video/avi", "-pix_fmt yuv420p"),
    "gif": ("image/gif", ""),
    "apng": ("image/png", ""),
}
CHEAP = {"scores": {"text": "off", "motion": "off"}, "clips": {"min": "0.5 s"}}


def made(path, options=""):
    ffmpeg(f"-f lavfi -i testsrc2=s=96x64:r=10:d=2 {options}", path)
    return path.read_bytes()


def curated(source, output, **options):
    with in_process():
        curate(job(source, output, input={"uris": [str(source)], "opt_out": "record", **options}, **CHEAP))
    return declared(output)


def declared(dataset):
    return sorted((clip.get("c2pa_source_type"), clip.get(COLUMN) or "") for clip in clipmill.open(dataset))


@pytest.mark.parametrize("suffix", CONTAINERS)
def test_each_container_is_read_and_its_remote_manifest_is_not_fetched(suffix, read, tmp_path):
    media_type, options = CONTAINERS[suffix]
    video, requests = made(tmp_path / f"a.{suffix}", options), []
    assert read(video) == Declarations("none")
    generated = signed(video, created(GENERATED), permission(REFUSAL), media_type=media_type)
    assert read(generated) == Declarations(GENERATED, frozenset([REFUSAL]))
    assert read(generated.replace(b"jumd", b"junk")).source_type in ("unreadable", "unknown")
    with web_server(tmp_path, requests.append) as server:
        remote = signed(video, created(GENERATED), remote_url=f"{server.url}/a.c2pa", media_type=media_type)
        assert read(remote).source_type == "unknown"
    assert not requests


def test_what_cannot_be_examined_is_unknown(tmp_path):
    (folder := tmp_path / "videos").mkdir()
    for suffix in ("mkv", "ts"):
        made(folder / f"a.{suffix}", "-pix_fmt yuv420p")
    ffmpeg("-f lavfi -i testsrc=s=96x64:r=10:d=2", folder / "%03d.png")
    assert curated(folder, tmp_path / "out", fps=10) == [("unknown", "")] * 3
    assert read_declarations(str(tmp_path / "missing.mp4")).source_type == "unknown"


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    """Return a dataset with every declaration, and these as `declared` gives them."""
    folder = tmp_path_factory.mktemp("declared")
    (videos := folder / "videos").mkdir()

    def other(name, hue):
        return made(videos / name, f"-vf hue=h={hue} -pix_fmt yuv420p")

    avi = signed(other("a.avi", 0), created(GENERATED), permission(REFUSAL), media_type="video/avi")
    (videos / "a.avi").write_bytes(avi)
    (videos / "b.mp4").write_bytes(signed(other("b.mp4", 60), created("digitalCapture")))
    (videos / "c.mp4").write_bytes(signed(other("c.mp4", 120), created(GENERATED)).replace(b"jumd", b"junk"))
    other("d.mp4", 180)
    (videos / "d.json").write_text(f'{{"{COLUMN}": "none"}}')
    other("e.mp4", 240)
    other("f.mkv", 300)
    expected = [(GENERATED, REFUSAL), ("digitalCapture", ""), ("unreadable", "")]
    expected = sorted([*expected, ("none", "none"), ("none", ""), ("unknown", "")])
    assert curated(videos, folder / "out") == expected
    return folder / "out", expected


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"columns": []}], ids=["all columns", "no columns"])
def test_declarations_outlast_curating_our_shards_twice(first, tmp_path, options):
    dataset, expected = first
    for name in ("second", "third"):
        assert curated(dataset / "shards/default/000000.tar", tmp_path / name, **options) == expected
        dataset = tmp_path / name
    assert f"| {GENERATED} | 1 | 1 |" in (dataset / "shards/default/README.md").read_text()


def test_an_opt_out_in_our_shards_is_skipped(first, tmp_path):
    dataset, expected = first
    kept = curated(dataset / "shards/default/000000.tar", tmp_path / "out", opt_out="auto")
    assert kept == [each for each in expected if not each[1]]


@pytest.mark.parametrize(
    ("sidecar", "source_type"),
    [
        ({"c2pa_source_type": "none", "source_c2pa_source_type": GENERATED}, GENERATED),  # curated twice by 0.10
        ({"clip_id": "a", "source_id": "b", "c2pa_source_type": None}, "unknown"),  # cut by 0.9
    ],
)
def test_the_shards_of_earlier_releases_give_what_they_know(plain, tmp_path, sidecar, source_type):
    (tmp_path / "a.mp4").write_bytes(plain)
    (tmp_path / "a.json").write_text(json.dumps(sidecar))
    assert curated(tmp_path / "a.mp4", tmp_path / "out") == [(source_type, "")]


@pytest.mark.long
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("options", [{}, {"model": "wan", "lengths": [17]}], ids=["as cut", "converted"])
def test_declarations_outlast_a_trainers_folder(first, tmp_path, options):
    dataset, expected = first
    clipmill.open(dataset).export(tmp_path / "folder", caption="none", trigger="x", **options)
    assert ("unknown", "") in expected
    assert set(curated(tmp_path / "folder", tmp_path / "out")) == set(expected)


@pytest.mark.long
def test_declarations_outlast_a_split_and_a_merge(first, tmp_path):
    part, expected = shutil.copytree(first[0], tmp_path / "part"), first[1]
    for clip in list(clipmill.open(part)):
        clipmill.open(part).split_clip(clip.clip_id, 1.0)
    made(tmp_path / "other.mp4", "-vf negate -pix_fmt yuv420p")
    others = curated(tmp_path / "other.mp4", tmp_path / "other")
    clipmill.merge([part, tmp_path / "other"], tmp_path / "merged", shards=True)
    assert declared(tmp_path / "merged") == sorted(2 * expected + others)
    assert set(curated(tmp_path / "merged/shards/default/000000.tar", tmp_path / "again")) == set(expected)
