"""Runs a command so that libraries are imported once, not by each of pytest's workers and each of Ray's.

    python -m tests.forking pytest -n 3

These processes are forks of two servers. Commands that tests start are not: they import as they do for a user.
"""

import gc
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from unittest.mock import patch

from tests.forking.server import serve
from tests.forking.time_slice import take_longer_turns

# Nothing of the project, which Ray's workers have to find themselves, and no torchvision, which they have to mend.
# Nothing that starts threads (DuckDB), of which a fork has none.
_FOR_RAY = """
    ray.data ray.train.torch ray.serve ray.dashboard.modules.job.job_supervisor ray._private.node
    av cv2 scenedetect fsspec pyarrow.parquet pyarrow.dataset
    torch._dynamo torch.distributed.fsdp torch.distributed.checkpoint torch.utils.tensorboard
"""
_FOR_TESTS = """
    open_clip peft transformers.models.clip.modeling_clip diffusers.models.autoencoders.autoencoder_kl
    diffusers.pipelines.stable_video_diffusion.pipeline_stable_video_diffusion
    playwright.sync_api moto.moto_server.werkzeug_app moto.s3.responses s3fs
    fastapi httpx uvicorn scipy.stats
"""


def _servers(for_ray: socket.socket, for_tests: socket.socket, lifeline: int) -> None:
    gc.disable()
    # What Ray tells a worker, and reads only when it is imported: no job, as for the workers that it starts in advance,
    # and the process with which to end.
    os.environ |= {"RAY_JOB_ID": "ffffffff", "RAY_RAYLET_PID": str(os.getpid())}
    # Ray seeds its random ids when it draws the first, as for each class of actors: that is left to each fork.
    ids = import_module("ray").ActorClassID
    with patch("ray.actor.ActorClassID", from_random=lambda: ids(os.urandom(ids.size()))):
        for name in _FOR_RAY.split():
            import_module(name)
    if os.fork() == 0:
        for_tests.close()
        serve(for_ray, lifeline)
    for_ray.close()
    import_module("curation.weights.compat").ensure_torchvision()
    for name in _FOR_TESTS.split():
        import_module(name)
    serve(for_tests, lifeline)


def main() -> int:
    """The exit code of the command."""
    take_longer_turns()
    signal.signal(signal.SIGINT, lambda *_: None)  # it is the command's to answer
    folder = tempfile.mkdtemp(prefix="forks-")
    listeners = [socket.create_server(f"{folder}/{name}", family=socket.AF_UNIX) for name in ("ray", "tests")]
    lifeline, held = os.pipe()
    if os.fork() == 0:
        os.close(held)
        _servers(*listeners, lifeline)
    for listener in listeners:
        listener.close()
    path = os.pathsep.join(filter(None, [str(Path(__file__).with_name("path")), os.environ.get("PYTHONPATH")]))
    try:
        return subprocess.call(sys.argv[1:], env=os.environ | {"FORK_SERVER": f"{folder}/tests", "PYTHONPATH": path})
    finally:
        shutil.rmtree(folder)


if __name__ == "__main__":
    sys.exit(main())
