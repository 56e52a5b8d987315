"""Wan's image-to-video and its two experts beside DiffSynth-Studio's: latents, conditioning, loss and gradients.

    python -m tests.benchmarks.trainer.wan_conditioning work

It sets the peer up as `wan_peer` does, and gives the largest difference over the largest value. The peer's own units
make its conditioning from the first frame. Our networks get the peer's random weights, and its weight on the loss is
divided out. Every kind has the autoencoder of Wan 2.1, since diffusers converts no other from the peer's names.

Frames have 224x224 pixels, CLIP's own size. At other sizes, the peer scales without antialiasing, and diffusers with.
"""

import contextlib
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock

import torch
from PIL import Image

from model.data.sample import TrainingSample
from model.training._checks import stage_folder
from model.training.launch.ranks import process_group
from model.training.run import prepare
from model.training.run_file.config_file import parse_config
from tests.benchmarks.harness import new_parser, print_table
from tests.benchmarks.trainer import wan_peer
from tests.benchmarks.trainer.wan_peer import AUTOENCODER_WIDTH, CAPTION, HEAD_WIDTH, RANK, TEXT_WIDTH, difference
from tests.model.families.tiny_wan import clip_parts, write_wan
from tests.model.training.training_shards import clip, moving_square, write_shard

FRAMES, SIDE, BLOCKS, CLIP_WIDTH, CLIP_PATCH = 9, 224, 2, 1280, 14
_OF_CLIP = {
    "patch_embedding": "embeddings.patch_embedding", "pre_norm": "pre_layrnorm", "transformer.": "encoder.layers.",
    ".norm": ".layer_norm", "attn.proj": "self_attn.out_proj", "mlp.0": "mlp.fc1", "mlp.2": "mlp.fc2",
}  # fmt: skip


class Kind(NamedTuple):
    version: str  # of tiny_wan
    task: str
    time_number: int  # among the peer's 1,000, which begin at the highest noise
    expert: str | None = None


KINDS = {
    "2.1 for images": Kind("2.1-images", "image_to_video", 600),
    "5 B from an image": Kind("2.2", "image_to_video", 600),
    "A14B for text, high noise": Kind("A14B", "text_to_video", 200, "high_noise"),
    "A14B for text, low noise": Kind("A14B", "text_to_video", 700, "low_noise"),
    "A14B for images, high noise": Kind("A14B-images", "image_to_video", 200, "high_noise"),
    "A14B for images, low noise": Kind("A14B-images", "image_to_video", 700, "low_noise"),
}


def peer_of(kind: Kind, folder: Path) -> Any:
    """Return the peer's pipeline with a LoRA, and write the same model for us."""
    from diffsynth.diffusion import DiffusionTrainingModule
    from diffsynth.models.wan_video_vae import VideoVAE_
    from diffsynth.pipelines import wan_video
    from diffusers import AutoencoderKLWan, WanTransformer3DModel
    from diffusers.loaders import single_file_utils

    write_wan(folder, kind.version)
    has_clip, is_fused = kind.version == "2.1-images", kind.version == "2.2"
    channels = 36 if kind.version.endswith("images") else 16
    pipe = wan_video.WanVideoPipeline("cpu", torch.float32)
    pipe.vae = wan_video.WanVideoVAE()
    pipe.vae.model = VideoVAE_(dim=AUTOENCODER_WIDTH)
    pipe.dit = wan_video.WanModel(
        dim=HEAD_WIDTH, in_dim=channels, out_dim=16, ffn_dim=HEAD_WIDTH, freq_dim=256, text_dim=TEXT_WIDTH, eps=1e-6,
        patch_size=(1, 2, 2), num_heads=1, num_layers=BLOCKS, has_image_input=has_clip, seperated_timestep=is_fused,
        require_clip_embedding=has_clip, require_vae_embedding=not is_fused, fuse_vae_embedding_in_latents=is_fused,
    )  # fmt: skip
    network = {"num_attention_heads": 1, "ffn_dim": HEAD_WIDTH, "text_dim": TEXT_WIDTH, "num_layers": BLOCKS}
    network |= {"in_channels": channels} | (
        {"image_dim": CLIP_WIDTH, "added_kv_proj_dim": HEAD_WIDTH} if has_clip else {}
    )
    transformer = WanTransformer3DModel(**network)
    for part in ("transformer", "transformer_2"):  # the other expert has other weights
        transformer.save_pretrained(folder / part)
    transformer.load_state_dict(single_file_utils.convert_wan_transformer_to_diffusers(pipe.dit.state_dict()))
    transformer.save_pretrained(folder / ("transformer_2" if kind.expert == "low_noise" else "transformer"))
    autoencoder = AutoencoderKLWan(base_dim=AUTOENCODER_WIDTH)
    autoencoder.load_state_dict(single_file_utils.convert_wan_vae_to_diffusers(pipe.vae.model.state_dict()))
    autoencoder.save_pretrained(folder / "vae")
    if has_clip:
        pipe.image_encoder = peers_clip(folder / "image_encoder")
    layers = wan_peer.PEERS_LAYERS + (",k_img,v_img" if has_clip else "")
    with contextlib.redirect_stdout(sys.stderr):
        DiffusionTrainingModule().switch_pipe_to_training_mode(
            pipe, lora_base_model="dit", lora_target_modules=layers, lora_rank=RANK
        )
    return pipe


def peers_clip(folder: Path) -> Any:
    """Return the peer's image encoder around a vision model of two layers, and write that for us."""
    from diffsynth.models import wan_video_image_encoder as peer
    from torchvision.transforms import Compose, Normalize

    parts = clip_parts(CLIP_WIDTH, CLIP_PATCH)
    visual = peer.VisionTransformer(SIDE, CLIP_PATCH, CLIP_WIDTH, num_heads=2, num_layers=2, activation="gelu")
    weights = {}
    for key, weight in visual.state_dict().items():
        for theirs, ours in _OF_CLIP.items():
            key = key.replace(theirs, ours)
        if "to_qkv" in key:
            for side, third in zip("qkv", weight.chunk(3), strict=True):
                weights[key.replace("attn.to_qkv", f"self_attn.{side}_proj")] = third
        weights[key] = weight
    weights["embeddings.class_embedding"] = weights["cls_embedding"].flatten()
    weights["embeddings.position_embedding.weight"] = weights["pos_embedding"][0]
    missing = parts["image_encoder"].vision_model.load_state_dict(weights, strict=False).missing_keys
    assert all("post_layernorm" in key for key in missing), missing
    parts["image_encoder"].save_pretrained(folder)
    encoder = peer.WanImageEncoder.__new__(peer.WanImageEncoder)  # its own set-up builds a billion parameters
    torch.nn.Module.__init__(encoder)
    encoder.model = SimpleNamespace(image_size=SIDE, visual=visual.requires_grad_(False))
    encoder.transforms = Compose([Normalize(parts["image_processor"].image_mean, parts["image_processor"].image_std)])
    return encoder


def peers_inputs(pipe: Any, kind: Kind, sample: TrainingSample) -> dict[str, Any]:
    from diffsynth.pipelines import wan_video

    images = list(map(Image.fromarray, sample.frames))
    latents = pipe.vae.encode(pipe.preprocess_video(images), device="cpu")
    inputs = {"input_latents": latents}
    if kind.task == "image_to_video":
        size, whole = (SIDE, SIDE), (False, None, None)
        inputs |= wan_video.WanVideoUnit_ImageEmbedderCLIP().process(pipe, images[0], None, *size)
        inputs |= wan_video.WanVideoUnit_ImageEmbedderVAE().process(pipe, images[0], None, FRAMES, *size, *whole)
        inputs |= wan_video.WanVideoUnit_ImageEmbedderFused().process(pipe, images[0], latents.clone(), *size, *whole)
    return inputs


def differences(kind: Kind, work: Path, sample: TrainingSample, ranks: Any) -> list[float | None]:
    from diffsynth.diffusion import FlowMatchSFTLoss

    pipe = peer_of(kind, work / "model")
    text = wan_peer.RUN.format(work=work, compute="", frames=FRAMES, side=SIDE, rate=1e-4, rank=RANK)
    config = parse_config(text.replace("task: text_to_video", f"task: {kind.task}, expert: {kind.expert or 'null'}"))
    trainer = prepare(config, config.stages[0], stage_folder(config, 1), None, ranks)
    adapters = {name: each for name, each in pipe.dit.named_parameters() if each.requires_grad}
    with torch.no_grad():
        for adapter in trainer.trained.values():  # a fresh LoRA is zero, and half of its gradients too
            adapter.normal_(std=0.02)
        for name, weight in wan_peer.under_peers_names(trainer, dict(trainer.trained), work).items():
            adapters[name].copy_(weight)
        inputs = peers_inputs(pipe, kind, sample)
    batch, time = trainer.encoder([sample]), pipe.scheduler.sigmas[kind.time_number][None]
    batch.sigma = time / (1 - time)
    low, high = trainer.family.expert_sigmas or (0, float("inf"))
    assert low < batch.sigma < high
    ours = trainer.family.losses(batch)[0]
    with (
        mock.patch("torch.randint", return_value=torch.tensor([kind.time_number])),
        mock.patch("torch.randn_like", return_value=batch.noise.transpose(1, 2)),
    ):
        weighted = FlowMatchSFTLoss(pipe, context=batch.context, **inputs)
    theirs = weighted / pipe.scheduler.training_weight(pipe.scheduler.timesteps[kind.time_number])
    (ours + theirs).backward()
    gradients = wan_peer.under_peers_names(trainer, {name: each.grad for name, each in trainer.trained.items()}, work)
    conditioning = None
    if batch.condition is not None:
        conditioning = difference(batch.condition.transpose(1, 2), inputs["y"])
    elif batch.is_first_clean:
        conditioning = difference(batch.x0.transpose(1, 2)[:, :, :1], inputs["first_frame_latents"])
    return [
        difference(batch.x0.transpose(1, 2), inputs["input_latents"]),
        conditioning,
        None if batch.image_tokens is None else difference(batch.image_tokens, inputs["clip_feature"]),
        difference(ours, theirs),
        max(difference(gradients[name], each.grad) for name, each in adapters.items()),
    ]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("work", type=Path)
    flags = parser.parse_args()
    wan_peer.install_peer(flags.work / "peer")
    sample = TrainingSample(0, "clip0000", "", 12.0, 0.0, CAPTION, 0.0, moving_square(0, FRAMES, SIDE, SIDE))
    rows = []
    with process_group(threads=1, cpu=True) as ranks:
        for number, (name, kind) in enumerate(KINDS.items()):
            work = flags.work / f"kind-{number}"
            work.mkdir(exist_ok=True)
            write_shard(work / "0.tar", [clip(0, frames=FRAMES, size=(SIDE, SIDE))])
            found = differences(kind, work, sample, ranks)
            rows.append([name, *("" if each is None else f"{each:.1e}" for each in found)])
    print_table(["Kind", "Latents", "First frame", "CLIP's tokens", "Loss", "Gradients, the worst tensor"], rows)


if __name__ == "__main__":
    main()
