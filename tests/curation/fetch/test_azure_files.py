"""Azure's file system, without a request."""

import subprocess
import sys

PROGRAM = """
import weakref
weakref.finalize(weakref, int)  # as importing torch does
from curation.fetch.location import file_system
file_system("abfs://box/videos")
"""


def test_a_program_that_has_opened_azure_ends_without_a_traceback(monkeypatch):
    connection = "AccountName=acct;AccountKey=a2V5;BlobEndpoint=http://127.0.0.1:10000/acct"
    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", connection)
    ended = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert (ended.returncode, ended.stderr) == (0, "")
