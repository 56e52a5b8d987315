"""Which URLs name the same object, and which of them an input policy allows. No test opens a connection."""

import re

import pytest
from fsspec.config import conf

from curation.fetch.input_policy import Forbidden, InputPolicy
from curation.fetch.store_urls import ALIAS_PATTERN, BUCKET_PATTERN, canonical, default_account, spellings

pytestmark = pytest.mark.quick
LONG = "abfss://box@acct.dfs.core.windows.net"
SAME = [
    ("s3://box", "s3a://box"),
    ("gs://box", "gcs://box"),
    ("az://box", "abfs://box"),
    ("az://box", LONG),
    (LONG, "abfs://acct.dfs.core.windows.net/box"),
    ("az://box@other.blob.core.windows.net", "abfs://box@other.dfs.core.windows.net"),
]


@pytest.fixture(autouse=True)
def _account(monkeypatch):
    monkeypatch.delenv("AZURE_STORAGE_CONNECTION_STRING", raising=False)
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", "acct")


@pytest.mark.parametrize(("one", "other"), [*SAME, *(pair[::-1] for pair in SAME)])
def test_two_spellings_name_one_object(one, other):
    key = "v/why? #1 100%.zip"
    assert canonical(f"{one}/{key}") == canonical(f"{other}/{key}")
    assert f"zip://a.mp4::{other}/{key}" in spellings(f"zip://a.mp4::{one}/{key}")
    assert re.search(ALIAS_PATTERN, f"{one}/ {other}/")
    assert re.search(BUCKET_PATTERN, f"zip://a.mp4::{one}/{key}")[1] == f"{one}/"
    InputPolicy.of([f"{one}/v"]).check(f"{other}/{key}")


@pytest.mark.parametrize("root", ["az://box/v", f"{LONG}/v"])
@pytest.mark.parametrize(
    "url",
    [
        "abfss://box@other.dfs.core.windows.net/v/a.mp4",
        "abfss://other.dfs.core.windows.net/box/v/a.mp4",
        "abfss://box:secret@acct.dfs.core.windows.net/v/a.mp4",
        f"{LONG}.example/v/a.mp4",
        f"{LONG}/v/../a.mp4",
        "az://box/v/a?/../../a.mp4",
        "az://box/v2/a.mp4",
        "az://box/v?/a.mp4",
        "az://box/v#/a.mp4",
        "az://box/%76/a.mp4",
        "gs://box/v/a.mp4",
    ],
)
def test_another_store_account_or_folder_is_forbidden(root, url):
    with pytest.raises(Forbidden):
        InputPolicy.of([root]).check(url)


def test_a_bare_scheme_allows_all_buckets_but_no_other_account():
    policy = InputPolicy.of(["az://"])
    policy.check("abfs://any/a.mp4")
    with pytest.raises(Forbidden):
        policy.check("az://box@other.dfs.core.windows.net/a.mp4")


def test_a_short_url_means_the_account_that_the_client_would_use(monkeypatch):
    monkeypatch.setitem(conf, "abfs", {"account_name": "configured"})
    assert default_account() == "configured"
    assert canonical(LONG) != canonical("az://box")
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", "AccountName=connected;AccountKey=a2V5")
    assert default_account() == "connected"
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", "BlobEndpoint=https://videos.example")
    assert default_account() is None
