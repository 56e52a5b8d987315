"""The service in a thread of the test's process."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import uvicorn

from pipelines.service.app import create_app
from pipelines.service.auth.tokens import TokenStore
from pipelines.service.jobs.manager import Jobs
from tests.pipelines.service.service_rig import free_port


@contextmanager
def serving(
    jobs: Jobs, tokens: TokenStore | None, port: int | None = None, *, dashboard: bool = False
) -> Iterator[str]:
    port = port or free_port()
    app = create_app(jobs, tokens, dashboard=dashboard)
    # Configuring the logging anew closes all handlers, and absl's then closes the stream that pytest captures.
    server = uvicorn.Server(uvicorn.Config(app, host="127.0.0.1", port=port, log_level="error", log_config=None))
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    while not server.started:
        time.sleep(0.05)
    yield f"http://127.0.0.1:{port}"
    server.should_exit = True
    thread.join(20)
