"""A dataset whose embeddings form three clusters of known sizes."""

from pathlib import Path
from typing import Any

import numpy as np

from tests.pipelines.job.jobs import job
from tests.synthetic import make_dataset

TOPICS = {"talk": 64, "cars": 16, "bees": 4}


def topic_dataset(root: Path) -> Path:
    """Ten sources. `caption_short` names a clip's topic."""
    rng = np.random.default_rng(0)
    topics = np.repeat(range(3), list(TOPICS.values()))

    def embed(i: int, row: dict[str, Any]) -> None:
        vector = np.eye(8)[topics[i]] + rng.normal(0, 0.02, 8)
        row |= {"embedding": np.tile(vector, 3).tolist(), "embedding_model": "clip"}
        row |= {"caption_short": list(TOPICS)[topics[i]], "sharpness": float(rng.uniform(2, 9))}

    return make_dataset(root, clips=len(topics), sources=10, change=embed)


def topic_job(root: Path) -> Path:
    """The same with a job that embeds, as concepts need."""
    spec = job("/videos", topic_dataset(root), models={"roles": {"similarity": "clip_vit_b32_openai"}})
    (root / "job.yaml").write_text(spec.as_yaml())
    return root
