"""Precomputed latents as members of shards: the posterior of the frames' latents, and the two frames that condition.

Encoding 14 x 576 x 1024 costs a quarter of a training step, and gives the same posterior every time. A `.latents`
member is a safetensors file: `mean` and `logvar` (T, C, h, w) in bfloat16, `ends` (2, H, W, 3) uint8, the first and
last frame (noise is added to them in every epoch anew, so they are kept as pixels), and `fps`, a float32 scalar. A
sample is drawn from the posterior again in every epoch. Crop and frames are fixed when the latents are made.
An autoencoder that also compresses time makes fewer latents than frames; the scalar `frames` then counts the frames.
A clip with a mask also has `mask` (T, h, w) bool, true for the latents that the loss leaves out.
A model that encodes its first frame as a video of its own also has those latents, as `condition`.
"""

import hashlib

import torch
from safetensors import SafetensorError
from safetensors.torch import load, save
from torch import Tensor, nn
from torch.nn import functional as F

from curation.plural import plural
from model._autoencoder import Autoencoder
from model.data.buckets import Bucket
from model.data.decode import CannotRead
from model.data.sample import TrainingSample

NO_VARIANCE = -30.0  # logvar of an autoencoder without posterior: a standard deviation of 3e-7


@torch.no_grad()
def posterior(autoencoder: Autoencoder, frames: Tensor, *, chunk: int = 16) -> tuple[Tensor, Tensor]:
    """Mean and log-variance of the latents of frames (N, 3, H, W) on [-1, 1]: twice (N, C, h, w), unscaled, float32."""
    if hasattr(autoencoder, "posterior"):  # it encodes the frames as one video, into fewer latents
        return autoencoder.posterior(frames)  # type: ignore[no-any-return]
    means, logvars = [], []
    for part in frames.split(chunk):
        model = getattr(autoencoder, "model", None)
        if model is None:  # Haar: there is no posterior
            mean = autoencoder.encode(part)
            logvar = torch.full_like(mean, NO_VARIANCE)
        else:
            weight = next(model.parameters())
            found = model.encode(part.to(weight.device, weight.dtype)).latent_dist
            mean, logvar = found.mean, found.logvar
        means.append(mean.float())
        logvars.append(logvar.float())
    return torch.cat(means), torch.cat(logvars)


def autoencoder_hash(autoencoder: Autoencoder) -> str:
    """What tells an autoencoder from every other: its kind, its shape and its weights."""
    digest = hashlib.sha256(f"{autoencoder.kind} {autoencoder.factor} {autoencoder.channels}".encode())
    if (gain := getattr(autoencoder, "gain", 1)) != 1:
        digest.update(f" gain {gain:g}".encode())
    weights = autoencoder.state_dict() if isinstance(autoencoder, nn.Module) else {}
    for _, weight in sorted(weights.items()):
        digest.update(weight.detach().to("cpu", torch.float32).contiguous().numpy().data)
    return f"{autoencoder.kind}@{digest.hexdigest()[:16]}"


def latent_mask(sample: TrainingSample, latents: Tensor) -> Tensor:
    """Which of a sample's latents (T, C, h, w) stand for a masked pixel: (T, h, w) bool, on the CPU."""
    frames, _, height, width = latents.shape
    if sample.mask is None:
        return torch.zeros((frames, height, width), dtype=torch.bool)
    masked = F.adaptive_max_pool2d(torch.from_numpy(sample.mask).float(), (height, width)) > 0
    if len(masked) == frames:
        return masked
    later = masked[1:].unflatten(0, (frames - 1, -1)).any(dim=1)  # the first frame has a latent of its own
    return torch.cat([masked[:1], later])


def pack_latents(
    mean: Tensor, logvar: Tensor, ends: Tensor, fps: float, mask: Tensor | None = None, frames: int | None = None,
    condition: Tensor | None = None,
) -> bytes:  # fmt: skip
    """The bytes of a `.latents` member. mean, logvar (T, C, h, w); ends (2, H, W, 3) uint8; mask (T, h, w) bool.

    Args:
        frames: how many were encoded; by default T.
    """
    tensors = {"mean": mean.bfloat16(), "logvar": logvar.bfloat16(), "ends": ends, "fps": torch.tensor(float(fps))}
    if frames not in (None, len(mean)):
        tensors["frames"] = torch.tensor(frames)
    if condition is not None:
        tensors["condition"] = condition.bfloat16()
    if mask is not None and mask.any():
        tensors["mask"] = mask
    return bytes(save({k: v.contiguous().cpu() for k, v in tensors.items()}))


def read_latents(data: bytes, sample: TrainingSample, bucket: Bucket) -> TrainingSample:
    """Fill a sample from a `.latents` member.

    Raises:
        CannotRead: not such a file, or made for another shape.
    """
    try:
        tensors = load(data)
        mean, logvar, ends = tensors["mean"], tensors["logvar"], tensors["ends"]
    except (SafetensorError, KeyError) as error:
        raise CannotRead(f"is not a latents file ({error})") from error
    frames = int(tensors.get("frames", len(mean)))
    if frames < bucket.frames or tuple(ends.shape[1:3]) != (bucket.height, bucket.width):
        raise CannotRead(
            f"holds latents of {frames}x{ends.shape[1]}x{ends.shape[2]}; {bucket} is asked: precompute them for it"
        )
    if frames > bucket.frames and bucket.frames > 1:
        raise CannotRead(f"holds {plural(frames, 'frame')}, not {bucket.frames}: precompute latents for this stage")
    if not (mean.isfinite().all() and logvar.isfinite().all()):
        raise CannotRead("holds latents that are not finite")
    sample.mean = mean[: bucket.frames].float().numpy()
    sample.std = (0.5 * logvar[: bucket.frames].float()).exp().numpy()
    sample.ends, sample.fps = ends.numpy(), max(1.0, float(tensors["fps"]))
    if "condition" in tensors and frames == bucket.frames:
        sample.condition = tensors["condition"].float().numpy()
    if "mask" in tensors:
        sample.mask = tensors["mask"][: bucket.frames].numpy()
    return sample
