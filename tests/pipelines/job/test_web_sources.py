"""Videos on web servers: proxies, URLs as they are spelled, dead links, copies and opt-outs. All servers are local."""

import base64
import contextlib
import os
import shlex
import shutil
import ssl
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner
from fsspec.config import conf

import clipmill
from curation.errors import CannotDecode
from curation.fetch import input_policy
from curation.fetch.archives import Archives
from curation.fetch.local_file import fetched
from curation.fetch.opt_out import COLUMN, SKIP
from curation.fetch.proxies import proxy_for
from curation.fetch.web_files import WebFiles
from pipelines.api.whole_job import curate
from pipelines.commands.main import main
from pipelines.job.status.progress import retry_advice
from pipelines.spec.changes import stored_job
from tests.pipelines.job.described import described, packed
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films
from tests.pipelines.job.web_server import web_server
from tests.pipelines.service.test_service_https import certify

CHEAP = {"scores": {"text": "off", "motion": "off"}, "shards": {"write": False}}


@pytest.fixture(autouse=True)
def _without_proxies(monkeypatch):
    for scheme in ("http", "https", "all", "no"):
        monkeypatch.delenv(f"{scheme}_proxy", raising=False)
        monkeypatch.delenv(f"{scheme.upper()}_PROXY", raising=False)


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    return write_short_films(tmp_path_factory.mktemp("web") / "videos", 2)


def get(url, place=None):
    with closing(Archives()) as archives, fetched(url, place or {}, archives) as source:
        return Path(source.path).read_bytes(), source.columns


def page(request, video, head=""):
    html = f'<!DOCTYPE html><html>{head}<video src="{video}"></video></html>'
    return request.answer(200, html.encode(), Content_Type="text/html")


@pytest.fixture
def proxy(videos, monkeypatch):
    """It answers for every host itself, and connects to none."""

    def answer(request):
        parts = urlsplit(request.path)
        if parts.path == "/away.mp4":
            return request.answer(302, Location=f"http://localhost:{parts.port}/000.mp4")
        if parts.path.endswith(".html"):
            return page(request, parts.path.replace(".html", ".mp4"))
        server.logins.append(request.headers["Proxy-Authorization"])
        return request.answer(200, (videos / "000.mp4").read_bytes(), Content_Type="video/mp4")

    with web_server(videos, answer) as server:
        server.logins = []
        monkeypatch.setenv("http_proxy", server.url.replace("://", "://me:made%40up@"))
        yield server


def test_downloads_go_through_the_proxy_unless_no_proxy_names_the_host(videos, proxy, monkeypatch):
    with web_server(videos) as origin:
        assert get(f"{origin.url}/001.mp4")[0] == (videos / "000.mp4").read_bytes()
        assert proxy.logins == [f"Basic {base64.b64encode(b'me:made@up').decode()}"]
        assert not origin.requests
        for value in ("127.0.0.1", "other, 127.0.0.0/8", "*"):
            monkeypatch.setenv("no_proxy", value)
            assert get(f"{origin.url}/001.mp4")[0] == (videos / "001.mp4").read_bytes()


def test_each_scheme_has_its_proxy(monkeypatch):
    monkeypatch.setenv("HTTPS_PROXY", "secure:1")
    assert (proxy_for("https://h/a"), proxy_for("http://h/a")) == ("http://secure:1", None)
    monkeypatch.setenv("all_proxy", "http://any:1")
    assert (proxy_for("https://h/a"), proxy_for("http://h/a")) == ("http://secure:1", "http://any:1")


@pytest.mark.parametrize("suffix", ["mp4", "html"])
def test_the_input_policy_holds_behind_a_proxy(videos, proxy, monkeypatch, suffix):
    monkeypatch.setenv(input_policy.VARIABLE, input_policy.InputPolicy.of([proxy.url], web=True, pages=True).dumps())
    for scheme in ("http", "https"):
        monkeypatch.setitem(conf, scheme, {})
    WebFiles.clear_instance_cache()
    input_policy.enforce()
    assert get(f"{proxy.url}/000.{suffix}")[0] == (videos / "000.mp4").read_bytes()
    with pytest.raises(CannotDecode, match="is not public"):
        get(f"{proxy.url}/away.{suffix}")
    assert all(path.startswith(proxy.url) for *_, path in proxy.requests)


def test_https_goes_through_a_tunnel_under_the_input_policy(videos, proxy, tmp_path, monkeypatch):
    certificate, key = certify(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    headers = []

    def answer(request):
        headers.extend(request.headers)
        away = f"https://localhost:{origin.server_port}/000.mp4"
        return request.path == "/away.mp4" and request.answer(302, Location=away)

    with web_server(videos, answer, tls) as origin:
        proxy.origin = origin.server_port
        monkeypatch.setenv("https_proxy", os.environ["http_proxy"])
        monkeypatch.setenv(input_policy.VARIABLE, input_policy.InputPolicy.of([origin.url], web=True).dumps())
        for scheme in ("http", "https"):
            monkeypatch.setitem(conf, scheme, {"ssl": ssl.create_default_context(cafile=certificate)})
        WebFiles.clear_instance_cache()
        input_policy.enforce()
        assert get(f"{origin.url}/001.mp4")[0] == (videos / "001.mp4").read_bytes()
        with pytest.raises(CannotDecode, match="is not public"):
            get(f"{origin.url}/away.mp4")
    tunnels = {(method, target, sent["Proxy-Authorization"]) for _, method, target, sent in proxy.requests}
    login = base64.b64encode(b"me:made@up").decode()
    assert tunnels == {("CONNECT", f"127.0.0.1:{origin.server_port}", f"Basic {login}")}
    assert "Proxy-Authorization" not in headers


@pytest.mark.parametrize("target", ["/a%2Fb%7E%41%3a.mp4?sig=a%2Fb%2B%3D&t=1%3A2~+", "/a.mp4?range=1::2&x[]=%e9"])
def test_a_url_is_sent_as_it_is_spelled(tmp_path, target):
    def answer(request):
        if request.path == "/moved.mp4":
            return request.answer(302, Location=target)
        return request.answer(200 if request.path == target else 403, b"video")

    with web_server(tmp_path, answer) as server:
        assert get(server.url + target)[0] == get(f"{server.url}/moved.mp4")[0] == b"video"
        shouting = server.url.upper() + target
        (tmp_path / "list.txt").write_text(shouting)
        assert list(described(tmp_path / "list.txt")) == list(described(shouting)) == [server.url + target]


def test_a_list_may_name_signed_archives(videos, tmp_path):
    packed(tmp_path / "0.tar", {"a.mp4": (videos / "000.mp4").read_bytes(), "a.txt": b"cars"})
    with web_server(tmp_path) as server:
        (tmp_path / "list.txt").write_text(f"{server.url}/0.tar?sig=a%2F")
        ((uri, entries),) = described(tmp_path / "list.txt").items()
        assert (get(uri)[0], entries[0][1]) == ((videos / "000.mp4").read_bytes(), "cars")


def test_endless_redirects_are_named_and_not_tried_again(tmp_path):
    with web_server(tmp_path, lambda asked: asked.answer(302, Location=asked.path)) as server:
        with pytest.raises(CannotDecode, match="redirects again and again"):
            get(f"{server.url}/a.mp4")
        assert len(server.requests) <= 11


def test_what_a_request_cannot_hold_is_escaped(tmp_path):
    (tmp_path / "100% é.mp4").write_bytes(b"video")
    with web_server(
        tmp_path, lambda asked: asked.path == "/m" and asked.answer(302, Location="/100% %C3%A9.mp4")
    ) as server:
        assert get(f"{server.url}/lists/../100% é.mp4#t=1")[0] == get(f"{server.url}/m")[0] == b"video"
    assert "/100%25%20%C3%A9.mp4" in {path for *_, path in server.requests}


@pytest.mark.parametrize(
    ("link", "to", "reason"),
    [
        ("/dead.mp4", "/", "gone"),
        ("/dead.mp4", "/shop/offers.html", "gone"),
        ("/dead.mp4", None, "gone"),
        ("/dead.mp4", "/unavailable.mp4", "gone"),
        ("/videos/7", "/en/?from=404", "gone"),
        ("/videos/7", "/videos/", "gone"),
        ("/videos/7", "/login?next=/videos/7", "private"),
        ("/videos/7", "/?v=7", None),
        ("/videos/7", "/videos/7-a-title", None),
        ("/share/000.mp4", None, None),
        ("/old.mp4", "/000.mp4", None),
    ],
)
def test_a_dead_link_does_not_give_another_video(videos, link, to, reason):
    def answer(request):
        if request.path == link and to:
            return request.answer(302, Location=to)
        if request.path in ("/000.mp4", "/unavailable.mp4"):
            return request.answer(200, (videos / "000.mp4").read_bytes(), Content_Type="video/mp4")
        return page(request, "/000.mp4")

    with web_server(videos, answer) as server:
        try:
            found = None if get(server.url + link)[0] == (videos / "000.mp4").read_bytes() else "another video"
        except CannotDecode as error:
            found = error.reason
    assert found == reason


@pytest.mark.parametrize(
    ("headers", "found"),
    [
        ({"X_Robots_Tag": "NoAI, noimageai, nofollow"}, "noai, noimageai"),
        ({"X_Robots_Tag": "max-snippet: 20, noindex"}, "noindex"),
        ({"X_Robots_Tag": "googlebot: noindex, noai"}, None),
        ({"X_Robots_Tag": "googlebot: noindex, clipmill: noai"}, "noai"),
        ({"TDM_Reservation": "1"}, "tdm-reservation"),
    ],
)
def test_opt_outs_are_read_from_headers(tmp_path, headers, found):
    with web_server(tmp_path, lambda request: request.answer(200, b"video", **headers)) as server:
        assert get(f"{server.url}/a.mp4")[1].get(COLUMN) == found


@pytest.mark.parametrize("where", ["page", "video"])
def test_a_page_or_its_video_can_opt_out(videos, where):
    def answer(request):
        if request.path == "/watch":
            return page(request, "/000.mp4", '<meta content="noai" name="robots">' if where == "page" else "")
        tag = "noai" if where == "video" else "all"
        return request.answer(200, (videos / "000.mp4").read_bytes(), X_Robots_Tag=tag)

    with web_server(videos, answer) as server:
        assert get(f"{server.url}/watch")[1][COLUMN] == "noai"
        with pytest.raises(CannotDecode) as refused:
            get(f"{server.url}/watch", {SKIP: True})
        assert refused.value.reason == "opted_out"


def test_a_video_that_opts_out_is_left_out_unless_the_dataset_records_opt_outs(videos, tmp_path):
    def answer(request):
        return request.path == "/001.mp4" and request.answer(
            200, (videos / "001.mp4").read_bytes(), X_Robots_Tag="noai"
        )

    shown, listed, out = [], tmp_path / "list.txt", tmp_path / "out"
    with web_server(videos, answer) as server, in_process():
        listed.write_text(f"{server.url}/000.mp4\n{server.url}/001.mp4\n")
        sources = curate(job(listed, out, **CHEAP)).sources()
        assert sources["reason"].to_pylist() == [None, "opted_out"]
        assert "--set input.opt_out=record --retry-failed" in retry_advice(sources)
        curate(job(listed, out, input={"uris": [str(listed)], "opt_out": "record", "retry_failed": True}, **CHEAP))
        curate(job(listed, out, **CHEAP), show=shown.append)
    assert stored_job(str(out))["input"]["opt_out"] == "record"
    assert len(clipmill.open(out, "default")) == 2
    (warning,) = (each for each in shown[-1].warnings if "servers of 1 video opt out" in each)
    _, rules, _, command, _ = warning.split("`")
    with contextlib.chdir(tmp_path):
        Path("rules.yaml").write_text(rules)
        assert CliRunner().invoke(main, shlex.split(command)[1:]).exit_code == 0
    assert [clip.source_uri for clip in clipmill.open(out, "default")] == [f"{server.url}/000.mp4"]


def test_of_two_rows_with_one_video_the_clips_have_the_one_that_is_ok(videos, tmp_path, monkeypatch):
    monkeypatch.setattr("pipelines.inputs.sources.LONG_LIST", 0)  # no size is known before a video is read
    for name in "abc":
        shutil.copy(videos / "000.mp4", tmp_path / f"{name}.mp4")
    for names in ("ab", "abc"):
        (tmp_path / "list.csv").write_text("uri,caption\n" + "".join(f"{name}.mp4,{name}\n" for name in names))
        with in_process():
            dataset = curate(job(tmp_path / "list.csv", tmp_path / "out", **CHEAP))
        assert dataset.sources()["status"].to_pylist() == ["ok"] + ["duplicate"] * (len(names) - 1)
        (clip,) = dataset.clips().to_pylist()
        assert (clip["source_uri"], clip["caption_source"]) == (f"{tmp_path}/a.mp4", "a")
