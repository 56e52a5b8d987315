"""Decoding processes read from Google Cloud Storage, though gcsfs's default client does not survive a fork."""

import os
import subprocess
import sys

import pytest

from curation.storage.storage import Storage

pytestmark = pytest.mark.quick

# At Google's endpoint, but not at an emulator's, the default client asks for a bucket's layout over gRPC. This makes it
# ask at the emulator too, and ends the process where it would open the channel.
TRAINER = """
import multiprocessing, os, sys
from model.data.input_storage import InputStorage
if sys.argv[2] == "imported before":
    import gcsfs
InputStorage(sys.argv[1])

from gcsfs.extended_gcsfs import ExtendedGcsFileSystem
from google.cloud.storage_control_v2 import StorageControlAsyncClient
ExtendedGcsFileSystem._serves_control_api = lambda self: True
StorageControlAsyncClient.get_transport_class("grpc_asyncio").create_channel = staticmethod(lambda **_: os._exit(9))

def read():
    print(InputStorage(sys.argv[1]).read("0.tar").decode(), flush=True)

read()
decoding = multiprocessing.get_context("fork").Process(target=read)
decoding.start()
decoding.join()
"""
SETTING = "GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT"


@pytest.mark.parametrize(
    ("gcsfs", "settings", "expected"),
    [
        ("imported before", {}, (0, "data\ndata\n")),
        pytest.param("not imported", {}, (0, "data\ndata\n"), marks=pytest.mark.long),
        pytest.param("not imported", {SETTING: "true"}, (9, ""), marks=pytest.mark.long, id="asked for"),
    ],
)
def test_no_grpc_channel_is_opened_unless_the_user_asks_for_that_client(gcs_bucket, gcsfs, settings, expected):
    Storage(gcs_bucket).write("0.tar", b"data")
    environment = {name: value for name, value in os.environ.items() if name != SETTING} | settings
    command = [sys.executable, "-c", TRAINER, gcs_bucket, gcsfs]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)
    assert (done.returncode, done.stdout) == expected, done.stderr
