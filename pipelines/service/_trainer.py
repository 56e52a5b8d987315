"""Questions to the trainer, which answers in a process of its own."""

import json
import logging
import subprocess
import sys
import threading
from typing import Any

from pipelines.service._store import JobError

_PROGRAM = "model.commands.for_service"
_PATIENCE_S = 240.0
_AT_ONCE = threading.Semaphore(2)  # each loads PyTorch

log = logging.getLogger("clipmill.service")


def ask_trainer(action: str, **arguments: Any) -> dict[str, Any]:
    """Return its answer. Raises JobError: 403 what may not be read, 422 any other refusal."""
    answer = _run_program({"action": action, **arguments})
    if "error" in answer:
        raise JobError(403 if answer["is_forbidden"] else 422, " ".join(answer["error"].split()))
    return answer


def _run_program(request: dict[str, Any]) -> dict[str, Any]:
    command = [sys.executable, "-P", "-m", _PROGRAM]
    try:
        with _AT_ONCE:
            done = subprocess.run(
                command, input=json.dumps(request), capture_output=True, text=True, timeout=_PATIENCE_S, check=False
            )
    except subprocess.TimeoutExpired:
        slow = "if its shards are many, `clipmill train index --summary` makes them open faster"
        raise JobError(422, f"the run file was not checked within {_PATIENCE_S:g} s; {slow}") from None
    if done.returncode:
        log.error("%s ended with %d: %s", _PROGRAM, done.returncode, done.stderr)
        raise JobError(500, "the trainer could not check the run file; the service's log says what happened")
    return dict(json.loads(done.stdout))
