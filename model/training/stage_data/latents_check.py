"""Refuse latents that another autoencoder made: a model would train on them without an error, and decode to noise."""

import json
import math

import numpy as np
import torch

from curation.dataset.shard_summary import FROM_SHARDS
from model._autoencoder import Autoencoder
from model.data.buckets import Bucket
from model.data.decode import CannotRead
from model.data.latents import autoencoder_hash, posterior, read_latents
from model.data.sample import TrainingSample, signed
from model.data.shards import DataError, member_of
from model.data.table import SampleTable

AUTOENCODER = "latents_autoencoder"
"""The key in a sample's json that has `autoencoder_hash`."""
_ROUNDING = 0.02  # relative error of latents that were stored in bfloat16, which is below 0.004, with room for a GPU's


def check_autoencoder(table: SampleTable, autoencoder: Autoencoder | None) -> None:
    """Look at the first latents of each shard, or of `FROM_SHARDS` of them. Raises DataError."""
    shards = table.shards_of_latents()
    if not shards:
        return
    if autoencoder is None:
        raise DataError(f"{table.urls[shards[0]]}: holds latents, but this model family reads frames; name the clips")
    ours, encoded_again = autoencoder_hash(autoencoder), False
    for shard in shards[:: math.ceil(len(shards) / FROM_SHARDS)]:
        url, index = table.urls[shard], table.index(shard)
        (row,) = index.slice(index["media"].to_pylist().index("latents"), 1).to_pylist()
        theirs = None if row["json_offset"] is None else json.loads(member_of(url, row, "json")).get(AUTOENCODER)
        if theirs is None and not encoded_again:  # earlier releases recorded no hash
            encoded_again = True
            bucket = Bucket(1, row["height"], row["width"])
            theirs = ours if _encodes_alike(member_of(url, row, "media"), bucket, autoencoder) else "an unknown one"
        if theirs not in (ours, None):
            raise DataError(
                f"{url}: holds latents of another autoencoder ({theirs}; the model's is {ours}). "
                "Repeat `clipmill train precompute`, or correct model.autoencoder"
            )


def _encodes_alike(latents: bytes, bucket: Bucket, autoencoder: Autoencoder) -> bool:
    """Latents hold their first frame as pixels too."""
    try:
        sample = read_latents(latents, TrainingSample(0, "", "", 1.0, 0.0, "", 0.0, None), bucket)
    except CannotRead:
        return True  # which is reported as a bad sample
    assert sample.mean is not None
    assert sample.ends is not None
    mean = posterior(autoencoder, signed(torch.from_numpy(sample.ends[:1])))[0].cpu().numpy()
    if mean.shape != sample.mean.shape:
        return False
    return bool(np.linalg.norm(mean - sample.mean) <= _ROUNDING * np.linalg.norm(mean))
