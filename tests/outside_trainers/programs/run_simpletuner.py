"""Runs SimpleTuner on an export: ACTION MODEL EXPORT.

It decodes the videos only to fill its cache of latents. So to read, the encoders are replaced by stand-ins that note
what they are given. To train, it loads a tiny Wan like the published one.
"""

import sys
from contextlib import suppress
from types import SimpleNamespace
from typing import NamedTuple

import samples
import tiny_wan
import torch
from simpletuner.helpers.training.exceptions import MultiDatasetExhausted
from simpletuner.helpers.training.state_tracker import StateTracker
from simpletuner.helpers.training.trainer import Trainer


class Model(NamedTuple):
    family: str
    flavour: str
    compression: int
    """Pixels in the side of a latent. SimpleTuner crops a video to an even number of latents."""


MODELS = {
    "wan": Model("wan", "t2v-480p-1.3b-2.1", 8),
    "wan-5b": Model("wan", "ti2v-5b-2.2", 16),
    "hunyuan-video": Model("hunyuanvideo", "t2v-480p", 16),
    "hunyuan-video-1.5": Model("hunyuanvideo", "t2v-480p", 16),
    "kandinsky-5": Model("kandinsky5_video", "t2v-lite-sft-5s", 8),
    "ltx-2": Model("ltxvideo2", "dev", 32),
    "ltx-video": Model("ltxvideo", "0.9.5", 32),
    "minimax-h3": Model("minimaxh3", "fl2va", 16),
}
SETTINGS = {
    "pretrained_model_name_or_path": tiny_wan.FOLDER,
    "model_type": "lora",
    "lora_rank": 2,
    "optimizer": "torch-adamw",
    "lr_scheduler": "constant",
    "mixed_precision": "no",
    "vae_dtype": "fp32",
    "max_train_steps": 2,
    "num_train_epochs": 0,
    "caption_dropout_probability": 0,
    "output_dir": "output",
    "report_to": "none",
    "validation_disable": True,
    "disable_benchmark": True,
    "torch_num_threads": 1,
    # The export advises these two.
    "enable_multiprocessing": True,
    "minimax_h3_target_mode": "av",
}


class Encoder(torch.nn.Module):
    """Stands in for the encoders of video, audio and text."""

    dtype, device = torch.float32, torch.device("cpu")
    latents_mean, latents_std = torch.zeros(2), torch.ones(2)
    config = SimpleNamespace(scaling_factor=1.0, shift_factor=None)

    def __init__(self, compression):
        super().__init__()
        self.spatial_compression_ratio = compression
        self.videos, self.audio_s = {}, {}

    def encode_batch(self, _, batch, metadata_entries):
        is_video = batch.ndim == 5
        for sample, entry in zip(batch, metadata_entries, strict=True):
            if is_video:
                signed = sample if sample.min() < 0 else 2 * sample - 1  # black is 0 for some of its models
                self.videos[entry["filepath"]] = samples.describe_tensor(signed.transpose(0, 1))
            else:
                self.audio_s[entry["filepath"]] = sample.shape[-1] / entry["metadata"]["sample_rate"]
        return torch.ones(len(batch), 2, 2, 2, 2) if is_video else torch.ones(len(batch), 2, 2, 2)


def replace_encoders(model, encoder):
    model.vae = model.audio_vae = encoder
    model.text_encoders, model.tokenizers = [encoder], [None]
    model.encode_cache_batch = encoder.encode_batch
    model.pre_vae_encode_transform_sample = lambda batch: batch  # the real encoder's own normalization
    model._encode_prompts = lambda prompts, *_, **__: torch.ones(len(prompts), 2, 2)
    model._format_text_embedding = lambda embeddings: {"prompt_embeds": embeddings}
    model.collate_prompt_embeds = lambda batch: {"prompt_embeds": torch.ones(len(batch), 2, 2)}
    StateTracker.set_vae_dtype(encoder.dtype)
    StateTracker.set_vae(encoder)


def read(trainer, model):
    encoder = Encoder(model.compression)
    replace_encoders(trainer.model, encoder)
    trainer.init_huggingface_hub()
    trainer.init_data_backend()
    for backend in StateTracker.get_data_backends("video", ()).values():
        with suppress(MultiDatasetExhausted):
            for batch in backend["train_dataloader"]:
                audio_paths = batch.get("s2v_audio_paths") or [None] * len(batch["prompts"])
                for path, caption, audio in zip(batch["filepaths"], batch["prompts"], audio_paths, strict=True):
                    samples.record(encoder.videos[path], caption, encoder.audio_s.get(audio))


if __name__ == "__main__":
    torch.Tensor.pin_memory = torch.Tensor.clone  # which needs a GPU
    action, name, export = sys.argv[1:]
    model = MODELS[name]
    tiny_wan.save()
    chosen = {"model_family": model.family, "model_flavour": model.flavour}
    trainer = Trainer(SETTINGS | chosen | {"data_backend_config": f"{export}/multidatabackend.json"})
    if action == "read":
        read(trainer, model)
    else:
        trainer.run()
