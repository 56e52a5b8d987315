"""Emulators of Azure Blob Storage and Google Cloud Storage on loopback, and a bucket in each of the three stores.

Their settings keep the clients from looking for default credentials, asking a metadata address or sending telemetry.
"""

import base64
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from fsspec.config import conf

from curation.fetch.location import file_system
from tests.object_store import free_ports, wait_for_port

ACCOUNT = "clipmilltest"
_KEY = base64.b64encode(b"the key of the test account").decode()
_GCS_SETTINGS = {
    "FSSPEC_GCS_TOKEN": "anon",
    "GCSFS_NO_TELEMETRY": "1",
    "NO_GCE_CHECK": "true",
}


@pytest.fixture(params=["s3", "azure", "gcs"])
def any_bucket(request: pytest.FixtureRequest) -> str:
    """The URL of a new empty bucket. fsspec finds it in this process and in those that the test starts."""
    return request.getfixturevalue(f"{request.param}_bucket")


@pytest.fixture
def azure_bucket(azurite: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """In the long form, which names the account."""
    for name in [name for name in os.environ if name.startswith("AZURE_STORAGE_")]:
        monkeypatch.delenv(name)  # given a key in any other way, adlfs opens files at Azure itself
    connection = f"AccountName={ACCOUNT};AccountKey={_KEY};BlobEndpoint={azurite}/{ACCOUNT}"
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", connection)
    from azure.storage.blob import BlobServiceClient

    container = f"test-{uuid.uuid4().hex[:8]}"
    with BlobServiceClient.from_connection_string(connection) as client:
        client.create_container(container)
    return f"abfss://{container}@{ACCOUNT}.dfs.core.windows.net"


@pytest.fixture
def gcs_bucket(gcs_emulator: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """With the scheme that listings do not use."""
    for name, value in (_GCS_SETTINGS | {"STORAGE_EMULATOR_HOST": gcs_emulator}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setitem(conf, "gcs", {"token": "anon"})  # fsspec has read its variables already
    monkeypatch.setattr("curation.storage.locks._SETTLE_S", 0.05)  # the emulator ignores conditional writes
    bucket = f"test-{uuid.uuid4().hex[:8]}"
    file_system(f"gcs://{bucket}")[0].mkdir(bucket)
    return f"gcs://{bucket}"


@pytest.fixture(scope="session")
def azurite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    programs = sorted(Path(sys.prefix).glob("azurite-*/node_modules/.bin/azurite-blob"))
    if not programs:
        pytest.fail("no Azurite: install Node.js and run `make system`", pytrace=False)
    command = [str(programs[-1]), "--disableTelemetry", "--skipApiVersionCheck", "--inMemoryPersistence", "--silent"]
    command += ["--blobHost", "127.0.0.1", "--blobPort"]
    with _serving(command, tmp_path_factory.mktemp("azurite"), AZURITE_ACCOUNTS=f"{ACCOUNT}:{_KEY}") as url:
        yield url


@pytest.fixture(scope="session")
def gcs_emulator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    command = [sys.executable, "-m", "gcp_storage_emulator", "start", "--in-memory", "--host", "127.0.0.1", "--port"]
    with _serving(command, tmp_path_factory.mktemp("gcs")) as url:
        yield url


@contextmanager
def _serving(command: list[str], folder: Path, **variables: str) -> Iterator[str]:
    """Run a server whose command ends with the flag for its port, and give its URL."""
    port = min(free_ports().values())
    with (
        open(folder / "log", "wb") as log,
        subprocess.Popen(
            [*command, str(port)], cwd=folder, env=os.environ | variables, stdout=log, stderr=log
        ) as server,
    ):
        try:
            wait_for_port(server, port, folder / "log")
            yield f"http://127.0.0.1:{port}"
        finally:
            server.kill()
