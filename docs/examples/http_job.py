"""Submit a job to `clipmill serve` through its HTTP API, and wait for it.

Usage: python docs/examples/http_job.py VIDEOS NAME
"""

import os
import sys
import time
from typing import Any

import httpx

service = httpx.Client(base_url=os.environ.get("CLIPMILL_ADDRESS", "http://127.0.0.1:8080"), timeout=60)
if token := os.environ.get("CLIPMILL_TOKEN"):
    service.headers["Authorization"] = f"Bearer {token}"


def body(response: httpx.Response) -> Any:
    if response.is_error:
        sys.exit(response.json()["detail"])
    return response.json()


videos, name = sys.argv[1:]
spec = {
    "input": {"uris": [videos]},  # an absolute path or a URL, below an --input of the service
    "output": name,
}
job = body(service.post("/api/jobs", json=spec))

while job["state"] not in ("succeeded", "failed", "cancelled"):
    time.sleep(2)
    job = body(service.get(f"/api/jobs/{name}"))
    progress = body(service.get(f"/api/jobs/{name}/progress"))
    print(f"{job['state']}: {progress['sources_done']} videos, {progress['clips']} clips")

if job["state"] != "succeeded":
    sys.exit(job["message"] or job["state"])
print(f"The dataset is in {job['output']}")
