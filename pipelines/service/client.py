"""What the command line says to a running `clipmill serve`."""

import os
import ssl
import time
from collections.abc import Iterator, Sequence
from typing import Any

import httpx

from curation.addresses import NEEDS_SERVICE, protocol_at
from curation.version import __version__
from pipelines.inputs.sources import absolute
from pipelines.service.jobs.record import is_job_id
from pipelines.spec import Spec
from pipelines.spec.changes import Scoring

DEFAULT_ADDRESS = "http://127.0.0.1:8080"
_PATIENCE_S = 60.0  # with a service that has gone away while a log is followed: it may be started again
_RETRY_S = 1.0
_STREAM_TIMEOUT_S = (60.0, None, 60.0, 60.0)  # to connect, read, write and get a connection: a log may be silent
_CHECK_S = 300.0  # the service opens the shards of a run before it answers
_NO_ROUTE = "there is nothing at "


class ServiceError(Exception):
    """The service does not answer, or says no. One line for a person."""

    is_starting = False
    """Nothing was done, and the service or its cluster may still be starting: the request can be repeated."""


class Unreachable(ServiceError):
    """The service does not answer, or no longer."""


class Client:
    """The service at an address (default: $CLIPMILL_ADDRESS), with the token in $CLIPMILL_TOKEN if there is one.

    Raises ServiceError, also where an address or a token cannot be one.
    """

    def __init__(self, address: str | None = None, http: httpx.Client | None = None) -> None:
        self.address = (address or os.environ.get("CLIPMILL_ADDRESS") or DEFAULT_ADDRESS).rstrip("/")
        if not self.address.startswith(("http://", "https://")):
            raise ServiceError(f"{self.address!r} is not a URL; {NEEDS_SERVICE}")
        token = os.environ.get("CLIPMILL_TOKEN", "")
        if not (token.isascii() and token.isprintable()):
            raise ServiceError("CLIPMILL_TOKEN: not a token; set it to what `clipmill token make` printed")
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        # Reading the trusted certificates takes longer than an answer: for plain HTTP nobody is trusted.
        verify = self.address.startswith("https://") or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._http = http or httpx.Client(base_url=self.address, timeout=60.0, verify=verify)
        self._http.headers.update(headers)

    def submit(self, spec: Spec) -> str:
        """Submit a spec, its local inputs made absolute. Returns the job's id.

        Defaults are not sent: an older service would refuse the keys that it does not know.
        """
        data = spec.model_dump(mode="json", exclude_unset=True)
        data["input"]["uris"] = [absolute(uri) for uri in spec.input.uris]
        return str(self._ask("POST", "/api/jobs", json=data)["id"])

    def submit_run(
        self, text: str, name: str | None = None, workers: str = "1", gpus: bool | None = None,
        changes: Sequence[str] = (),
    ) -> str:  # fmt: skip
        """Submit the text of a run file as a training run (`run_routes.RunIn`). Returns its id."""
        data = {"run_file": text, "name": name, "workers": workers, "gpus": gpus, "changes": list(changes)}
        return str(self._ask("POST", "/api/runs", json=data | {"folder": os.getcwd()}, timeout=_CHECK_S)["id"])

    def pause_queue(self) -> None:
        """Have the service start nothing, until `resume_queue`."""
        self._ask("POST", "/api/queue/pause")

    def resume_queue(self) -> None:
        """Let a paused queue move again."""
        self._ask("POST", "/api/queue/resume")

    def score(self, job: str, scoring: Scoring) -> str:
        """Have scores added to the dataset of an ended job. Returns the job's id."""
        data = {"changes": list(scoring.changes), "decision": scoring.decision}
        return str(self._ask("POST", f"/api/jobs/{_segment(job)}/score", json=data)["id"])

    def add(self, job: str, uris: Sequence[str]) -> str:
        """Have more inputs curated into the dataset of an ended job. Returns the job's id."""
        data = {"uris": [absolute(uri) for uri in uris]}
        return str(self._ask("POST", f"/api/jobs/{_segment(job)}/inputs", json=data)["id"])

    def jobs(self) -> list[dict[str, Any]]:
        """All jobs (`routes.JobOut`)."""
        found: list[dict[str, Any]] = self._ask("GET", "/api/jobs")
        return found

    def job(self, job: str) -> dict[str, Any]:
        """One job (`routes.JobWithSpec`)."""
        return dict(self._ask("GET", f"/api/jobs/{_segment(job)}"))

    def progress(self, job: str) -> dict[str, Any]:
        """Where a job is (`routes.ProgressOut`)."""
        return dict(self._ask("GET", f"/api/jobs/{_segment(job)}/progress"))

    def cancel(self, job: str) -> dict[str, Any]:
        """Stop a job."""
        return dict(self._ask("POST", f"/api/jobs/{_segment(job)}/cancel"))

    def resume(self, job: str, retry_failed: bool = False, changes: Sequence[str] = ()) -> dict[str, Any]:
        """Resume a job. `retry_failed`: try every video that has failed again. `changes`: `resources.KEY=VALUE`."""
        query = "?retry_failed=true" if retry_failed else ""
        path = f"/api/jobs/{_segment(job)}/resume{query}"
        return dict(self._ask("POST", path, json={"changes": list(changes)}, timeout=_CHECK_S))

    def logs(self, job: str) -> str:
        """What a job has printed."""
        return "".join(self._stream(f"/api/jobs/{_segment(job)}/logs"))

    def follow(self, job: str) -> Iterator[str]:
        """What a job prints, until it ends; also over a service that is killed and started again meanwhile."""
        self.job(job)  # one that is not there is not waited for
        shown, lost_at = 0, None
        while True:
            at = 0
            try:
                for piece in self._stream(f"/api/jobs/{_segment(job)}/logs?follow=true"):
                    at, lost_at = at + len(piece), None
                    if at > shown:
                        yield piece[-(at - shown) :]
                        shown = at
                return
            except Unreachable:
                lost_at = lost_at or time.monotonic()
                if time.monotonic() - lost_at > _PATIENCE_S:
                    raise
            time.sleep(_RETRY_S)

    def _ask(self, method: str, path: str, **body: Any) -> Any:
        try:
            answer = self._http.request(method, path, **body)
        except httpx.HTTPError as error:
            raise self._unreachable(error) from None
        self._check(answer)
        try:
            return answer.json() if answer.content else None
        except ValueError:
            raise self._no_service(answer) from None

    def _stream(self, path: str) -> Iterator[str]:
        try:
            with self._http.stream("GET", path, timeout=_STREAM_TIMEOUT_S) as answer:
                if answer.is_error:
                    answer.read()
                self._check(answer)
                yield from answer.iter_text()
        except httpx.HTTPError as error:
            raise self._unreachable(error) from None

    def _check(self, answer: httpx.Response) -> None:
        if not answer.is_error and not answer.is_redirect:
            return
        try:
            said = str(answer.json()["detail"])
        except ValueError, KeyError, TypeError:
            raise self._no_service(answer) from None
        # A route that the service lacks is for admins only, so others get 403.
        if answer.status_code in (403, 422) or said.startswith(_NO_ROUTE):
            said += self._other_version()
        error = ServiceError(f"service at {self.address}: {' '.join(said.split())}")
        error.is_starting = answer.status_code == 503
        raise error

    def _other_version(self) -> str:
        """Words that name both versions if they differ, since the service may not know a key or a route."""
        try:
            theirs = self._http.get("/api/health").raise_for_status().json().get("version", "0.8 or older")
        except httpx.HTTPError, ValueError, AttributeError:
            return ""
        return "" if theirs == __version__ else f" (this client is Clipmill {__version__}, and the service is {theirs})"

    def _no_service(self, answer: httpx.Response) -> ServiceError:
        said = f"answers {answer.status_code}, and not as `clipmill serve` does; {NEEDS_SERVICE}"
        return ServiceError(f"service at {self.address}: {said}; the address of Ray's dashboard goes with --ray")

    def _unreachable(self, error: Exception) -> Unreachable:
        said = str(error) or type(error).__name__
        if "CERTIFICATE_VERIFY_FAILED" in said:
            why = said.partition("certificate verify failed: ")[2].partition(" (_ssl")[0] or said
            way_out = "set SSL_CERT_FILE to the PEM file of the certificate, or of the authority that signed it"
            return Unreachable(f"service at {self.address}: its certificate is not trusted ({why}); {way_out}")
        if isinstance(error, httpx.RemoteProtocolError | httpx.ReadError) and protocol_at(self.address) == "grpc":
            return Unreachable(f"{self.address} answers like Ray's head; {NEEDS_SERVICE}")
        fault = Unreachable(f"service at {self.address}: {said}; start it with `clipmill serve`, or use --ray")
        fault.is_starting = isinstance(error, httpx.ConnectError) and "refused" in said
        return fault


def _segment(job: str) -> str:
    """A job's name as one part of a path: `..` would be taken for a way up."""
    if not is_job_id(job):
        raise ServiceError(f"no job is called {job!r}")
    return job
