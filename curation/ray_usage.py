"""Start Ray without the requests of its usage module.

Even with usage statistics off, Ray's dashboard process asks three cloud metadata addresses where it runs, and
`ray start` tells Ray's makers that statistics are off. No setting prevents either, so that process is started through
a few lines that replace the two functions. The module is here because both curation jobs and the trainer start Ray.

`python -m curation.ray_usage start ...` is `ray start ...` without these requests.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

# A program text, not a module: the dashboard process may not have this package on its path.
_LAUNCHER = (
    "import os, runpy, sys, tempfile; from ray._common.usage import usage_lib as usage; "
    "usage.get_cloud_from_metadata_requests = lambda: 'unknown'; "
    "usage.usage_stats_enabled() or setattr(usage.UsageReportClient, 'report_usage_data', lambda *_: None); "
    "tempfile.tempdir = os.environ.get('RAY_TMPDIR'); "  # TMPDIR may be too long for the socket of its fork server
    "del sys.argv[0]; runpy.run_path(sys.argv[0], run_name='__main__')"
)


@contextmanager
def no_usage_requests() -> Iterator[None]:
    """A Ray that is started in the block asks for no cloud metadata, and reports usage only if the user opted in."""
    from ray._private import ray_constants, services

    os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
    start_process = services.start_ray_process

    def start(command: list[str], process_type: str, *arguments: Any, **options: Any) -> Any:
        if process_type == ray_constants.PROCESS_TYPE_DASHBOARD and _LAUNCHER not in command:
            script = next(place for place, word in enumerate(command) if word.endswith("dashboard.py"))
            command = [*command[:script], "-P", "-c", _LAUNCHER, *command[script:]]
        return start_process(command, process_type, *arguments, **options)

    services.start_ray_process = start
    try:
        yield
    finally:
        services.start_ray_process = start_process


if __name__ == "__main__":
    from ray.scripts.scripts import main

    with no_usage_requests():
        main()
