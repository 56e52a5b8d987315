"""Videos of web pages, fetched by yt-dlp where it is installed."""

import logging
import re
import sys
from contextvars import ContextVar
from functools import cache
from typing import Any
from urllib.parse import urlsplit

import av

from curation.errors import CannotDecode
from curation.fetch import input_policy
from curation.fetch.failures import video_name
from curation.fetch.input_policy import Forbidden, Guard
from curation.fetch.location import SILENT_S
from curation.fetch.opt_out import OnHeaders
from curation.fetch.pace import Pace
from curation.fetch.proxies import proxies

COLUMNS = (
    *("id", "title", "description", "license", "uploader", "uploader_id", "channel", "channel_id", "upload_date"),
    *("webpage_url", "language", "tags", "categories", "view_count", "like_count", "age_limit"),
)
"""What is kept of yt-dlp's metadata. The rest describes the download, cookies included."""

_YOUTUBE = re.compile(r"https?://((www|m)\.youtube\.com|youtube\.com|youtu\.be)/", re.I)
_HTML = re.compile(
    rb"(\xef\xbb\xbf)?\s*(<\?xml.*?>\s*)?<(!doctype html|html|head|body|meta|title|video|!--)", re.I | re.S
)
_TO_PROXY = re.compile(rb"CONNECT (\S+) HTTP/|[A-Z]+ \w+://(\S+) HTTP/")
_guard: ContextVar[Guard | None] = ContextVar("guard", default=None)


def is_known_page(uri: str) -> bool:
    """Without asking its server: public lists name millions of these."""
    return bool(_YOUTUBE.match(uri))


def is_html(path: str) -> bool:
    with open(path, "rb") as file:
        return bool(_HTML.match(file.read(4096)))


def fetch_page(
    url: str, folder: str, pace: Pace, on_headers: OnHeaders = lambda headers: None
) -> tuple[str, dict[str, Any]]:
    """Download the page's video into the folder. Returns its path and its `COLUMNS`. Raises CannotDecode.

    `on_headers` gets those of each answer that holds a part of the video.
    """
    policy, said = input_policy.from_environment(), f"{url}: is a web page, not a video file"
    if policy is not None and not policy.pages:
        raise CannotDecode("web_page", f"{said}; the service fetches pages only with `clipmill serve --allow-yt-dlp`")
    try:
        import yt_dlp

        from curation.fetch._yt_dlp import FORMAT, Fetcher, is_rate_limit, is_video_of, reason_of
    except ImportError:
        raise CannotDecode("web_page", f"{said}; to fetch its video: pip install 'clipmill[web]'") from None
    options = {
        "paths": {"home": folder},
        "outtmpl": "video.%(format_id).40s.%(ext)s",
        "format": FORMAT,
        "format_sort": ["res", "vcodec:h264"],  # H.264 is copied into clips, where AV1 would be re-encoded
        "noplaylist": True,
        "playlist_items": "1:2",
        "extract_flat": "in_playlist",
        "skip_unavailable_fragments": False,  # a gap would move all later spans
        "socket_timeout": SILENT_S,
        "retries": 3,
        "fragment_retries": 3,
        "cachedir": False,
        "noprogress": True,
        "logger": _silent(),
    }
    if policy is not None:
        _start_auditing()
        if not all(each.lower().startswith("http") for each in proxies().values()):
            options["proxy"] = ""  # what is asked of a SOCKS proxy cannot be checked
    token = _guard.set(None if policy is None else Guard(policy))
    try:
        pace.wait(url)
        with Fetcher(options, pace, on_headers) as fetcher:
            info = fetcher.extract_info(url, download=False)
            pace.answered(url)
            videos = list(info["entries"]) if "entries" in info else [info]
            if len(videos) != 1 or videos[0].get("is_live"):
                raise CannotDecode("web_page", f"{url}: is a playlist or a live stream; name single videos")
            info = fetcher.process_ie_result(videos[0], download=False)
            if (name := video_name(url)) and not is_video_of(info, name, url):
                raise CannotDecode("gone", f"{url}: names a video file, but gives a web page with another video")
            path = fetcher.download_video(info, folder)
    except (yt_dlp.utils.YoutubeDLError, av.FFmpegError, Forbidden, OSError) as error:
        message = re.sub(r"\x1b\[[\d;]*m|ERROR: ", "", str(error)).strip().partition("\n")[0]
        reason = reason_of(message.replace(url, ""))
        if reason != "fetch_failed":
            pace.answered(url)
        elif is_rate_limit(message.replace(url, "")):
            pace.refused(url)
        raise CannotDecode(reason, f"{said}, and yt-dlp could not fetch a video from it: {message}") from error
    finally:
        _guard.reset(token)
    if path is None:
        raise CannotDecode("fetch_failed", f"{said}, and yt-dlp found no video in it")
    return path, {key: info[key] for key in COLUMNS if info.get(key)}


def _silent() -> logging.Logger:
    """yt-dlp's errors are raised too, and end in the source's row."""
    return logging.Logger("yt_dlp", logging.CRITICAL)


@cache
def _start_auditing() -> None:
    """yt-dlp follows links and redirects with its own client, so the policy is applied to what that sends."""
    sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in ("socket.connect", "http.client.send", "subprocess.Popen") or (guard := _guard.get()) is None:
        return
    what = arguments[1]
    if event == "subprocess.Popen":
        if any("://" in str(each) for each in what):  # ffmpeg may join files, but not download them
            raise Forbidden("this video needs an external downloader, which the service does not allow")
    elif isinstance(what, tuple):
        guard.check_socket(what)
    elif event == "http.client.send" and isinstance(what, bytes) and (request := _TO_PROXY.match(what)):
        guard.check_request(urlsplit(f"//{(request[1] or request[2]).decode('latin-1')}").hostname or "")
