"""Imports the libraries and becomes the servers. Its arguments are open files: their sockets, and the lifeline."""

import gc
import os
import socket
import sys
from importlib import import_module
from unittest.mock import patch

from tests.forking.server import serve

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
_FOR_CHILDREN = "workers.preload workers.rendering curation.clips.join curation.clips.render"


def _servers(for_children: socket.socket, for_ray: socket.socket, for_tests: socket.socket, lifeline: int) -> None:
    gc.disable()
    if os.fork() == 0:
        for_ray.close()
        for_tests.close()
        import_module("curation.dataset.arrow_alone").leave_pandas_out()
        for name in _FOR_CHILDREN.split():
            import_module(name)
        serve(for_children, lifeline)
    for_children.close()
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


if __name__ == "__main__":
    *listeners, lifeline = map(int, sys.argv[1:])
    _servers(*(socket.socket(fileno=file) for file in listeners), lifeline)
