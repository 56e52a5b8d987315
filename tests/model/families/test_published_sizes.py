"""Wan's published models, on meta tensors: what tiny ones would hide. `pytest -s` prints the estimates."""

import json
import weakref
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from model.families.wan.costs import sampling_bytes
from model.families.wan.directory import published_like
from model.families.wan.family import Wan
from model.families.wan.model import WanModel
from model.families.wan.published import ClipShape
from model.families.wan.sampler import WanSampler
from model.training._checks import checked_layout
from model.training.run_file.config_file import ConfigError
from model.training.step.layout import H100_TFLOPS, Hardware
from model.training.tools.validate import disk_bytes, disk_line, host_bytes
from tests.model.families.tiny_wan import wan_run

TEXT = {"vocab_size": 256384, "d_model": 4096, "d_kv": 64, "d_ff": 10240, "num_layers": 24, "num_heads": 64}
CLIP = {"hidden_size": 1280, "intermediate_size": 5120, "num_hidden_layers": 32, "num_attention_heads": 16}
NEWER_AUTOENCODER = {
    "base_dim": 160, "decoder_base_dim": 256, "z_dim": 48, "is_residual": True, "in_channels": 12, "out_channels": 12,
    "patch_size": 2, "scale_factor_spatial": 16, "latents_mean": [0.0] * 48, "latents_std": [1.0] * 48,
}  # fmt: skip
OF_14_B = {
    "num_attention_heads": 40, "attention_head_dim": 128, "ffn_dim": 13824, "num_layers": 40, "in_channels": 16,
    "out_channels": 16, "patch_size": [1, 2, 2],
}  # fmt: skip
NETWORKS = {
    "Wan2.1-T2V-1.3B": {"num_attention_heads": 12, "ffn_dim": 8960, "num_layers": 30},
    "Wan2.1-T2V-14B": {},
    "Wan2.1-I2V-14B-480P": {"in_channels": 36, "image_dim": 1280, "added_kv_proj_dim": 5120},
    "Wan2.2-TI2V-5B": {
        "num_attention_heads": 24, "ffn_dim": 14336, "num_layers": 30, "in_channels": 48, "out_channels": 48,
    },
    "Wan2.2-T2V-A14B": {},
    "Wan2.2-I2V-A14B": {"in_channels": 36},
}  # fmt: skip
GIB = 2**30
FREE = {24: 23.2 * GIB, 48: 44.0 * GIB, 80: 78.6 * GIB}
"""About what CUDA leaves of a card of so many GB."""


def write_configs(folder: Path, name: str) -> Path:
    """Write a published directory without its weights."""
    index = {"_class_name": "WanImageToVideoPipeline" if "-I2V" in name else "WanPipeline"}
    index["expand_timesteps"] = "TI2V" in name
    if "A14B" in name:
        index |= {"transformer_2": ["diffusers", "WanTransformer3DModel"], "boundary_ratio": 0.875}
    files = {
        "model_index.json": index,
        "transformer/config.json": OF_14_B | NETWORKS[name],
        "vae/config.json": NEWER_AUTOENCODER if "TI2V" in name else {},
        "text_encoder/config.json": TEXT | {"feed_forward_proj": "gated-gelu"},
        "image_encoder/config.json": CLIP | {"patch_size": 14},
    }
    for file, content in files.items():
        (folder / file).parent.mkdir(exist_ok=True)
        (folder / file).write_text(json.dumps(content))
    assert published_like(folder).name == name
    return folder


def layout_of(folder: Path, name: str, card_gb: int, compute: str = "", ranks: int = 1, captions: int = 0, **changes):
    family = Wan(WanModel.without_weights(write_configs(folder, name)))
    family._captions = captions
    stage = "name: a, ema_decay: 0, lora: {rank: 32}"
    config = wan_run(folder, folder, folder, stage, compute=f"frozen_precision: bf16, {compute}")
    config = replace(config, auto=(*config.auto, "workers"), data=replace(config.data, workers=2))
    usual = {"frames": 81, "height": 480, "width": 832, "global_batch": ranks, "task": family.model.tasks[-1]}
    stage = replace(config.stages[0], **usual | changes)
    return checked_layout(config, stage, family, Hardware((ranks,), int(FREE[card_gb]), 32, H100_TFLOPS))


ALL_WEIGHTS = {"frames": 121, "height": 704, "width": 1280, "lora": None, "ema_decay": 0.999, "task": "text_to_video"}


@pytest.mark.parametrize(
    ("name", "card_gb", "options"),
    [
        ("Wan2.1-T2V-1.3B", 24, {}),
        ("Wan2.2-TI2V-5B", 24, {"task": "text_to_video"}),
        ("Wan2.2-TI2V-5B", 24, {}),
        ("Wan2.2-I2V-A14B", 48, {"compute": "fp8_base: true"}),
        ("Wan2.2-T2V-A14B", 80, {}),
        ("Wan2.1-I2V-14B-480P", 80, {}),
        ("Wan2.1-T2V-14B", 48, {"ranks": 4}),
        ("Wan2.2-TI2V-5B", 80, {"ranks": 8, **ALL_WEIGHTS}),
    ],
)
def test_the_published_sizes_are_estimated_to_fit(tmp_path, name, card_gb, options):
    layout = layout_of(tmp_path, name, card_gb, captions=1500, **options)
    costs, config = layout.planner.workload, wan_run(tmp_path, tmp_path, tmp_path, "name: a")
    print(f"\n{name}, {costs.stage.task}, {options}: {costs.sizes.parameters:,} parameters; {layout}; {layout.memory}")
    print(f"host {host_bytes(layout) / 1e9:.1f} GB a rank; {disk_line(disk_bytes(config, layout))}")
    assert layout.memory.total < 0.9 * FREE[card_gb]  # the rest is for workspaces and fragmentation
    assert host_bytes(layout) < (16e9 if "1.3B" in name else 64e9)


@pytest.mark.parametrize(
    ("name", "card_gb", "options", "helps", "does_not"),
    [
        ("Wan2.2-T2V-A14B", 48, {}, "Try compute.fp8_base: true or more ranks", "LoRA"),
        ("Wan2.2-T2V-A14B", 24, {}, "each of these helps: compute.fp8_base: true", "cached_captions"),
        ("Wan2.2-TI2V-5B", 24, {"captions": 10**6}, "a higher compute.cached_captions", "micro_batch"),
    ],
)
def test_a_refusal_names_only_what_would_help(tmp_path, name, card_gb, options, helps, does_not):
    with pytest.raises(ConfigError, match=helps) as refused:
        layout_of(tmp_path, name, card_gb, **options)
    assert does_not not in str(refused.value)


class Peak(TorchDispatchMode):
    """Counts the most bytes that new tensors hold at a time."""

    def __init__(self):
        super().__init__()
        self.alive, self.most = {}, 0

    def __torch_dispatch__(self, function, types, args=(), kwargs=None):
        if function is torch.ops.aten._to_copy.default and (kwargs or {}).get("device") == torch.device("cpu"):
            return args[0]  # a meta tensor has nothing to copy
        result = function(*args, **(kwargs or {}))
        old = {id(each.untyped_storage()) for each in tree_leaves((args, kwargs)) if isinstance(each, torch.Tensor)}
        for storage in (each.untyped_storage() for each in tree_leaves(result) if isinstance(each, torch.Tensor)):
            if id(storage) not in old and id(storage) not in self.alive:
                self.alive[id(storage)] = storage.nbytes()
                weakref.finalize(storage, self.alive.pop, id(storage))
        self.most = max(self.most, sum(self.alive.values()))
        return result


@pytest.mark.parametrize(
    ("name", "height", "width"),
    [("Wan2.1-T2V-1.3B", 480, 832), pytest.param("Wan2.2-TI2V-5B", 704, 1280, marks=pytest.mark.long)],
)
def test_the_autoencoders_working_memory_is_within_its_estimate(tmp_path, name, height, width):
    """Nine frames reach the peak of any length."""
    autoencoder = WanModel.without_weights(write_configs(tmp_path, name)).autoencoder
    with Peak() as encoding:
        latents, _ = autoencoder.posterior(torch.zeros(9, 3, height, width, device="meta"))
    with Peak() as decoding:
        autoencoder.decode(latents)
    estimates = autoencoder.encoding_bytes(9, height, width), autoencoder.decoding_bytes(9, height, width)
    print(
        f"\n{name}, GiB: encoding {encoding.most / GIB:.2f}, decoding {decoding.most / GIB:.2f}; estimated: {estimates}"
    )
    assert 0.8 * estimates[0] < encoding.most <= estimates[0]
    assert 0.8 * estimates[1] < decoding.most <= estimates[1]


@pytest.mark.parametrize(
    ("name", "card_gb", "offloaded"),
    [("Wan2.2-T2V-A14B", 80, 0), ("Wan2.2-T2V-A14B", 48, 1), ("Wan2.2-T2V-A14B", 24, 2), ("Wan2.2-TI2V-5B", 24, 0)],
)
def test_sampling_offloads_only_what_does_not_fit(tmp_path, monkeypatch, name, card_gb, offloaded):
    folder, on_the_host = write_configs(tmp_path, name), []
    model, other = WanModel.without_weights(folder), WanModel.without_weights(folder).transformer.bfloat16()
    size = sum(p.nbytes for p in model.transformer.bfloat16().parameters())
    free = iter([FREE[card_gb], FREE[card_gb] - (0 if offloaded == 2 else size)])
    monkeypatch.setattr("model.families.wan.model.available_memory", lambda *_: next(free))
    monkeypatch.setattr("model.families.wan._files.read_transformer", lambda *_: other)
    monkeypatch.setattr("accelerate.cpu_offload", lambda network, _: on_the_host.append(network))
    working = sampling_bytes(model, published_like(folder).shape, torch.bfloat16)
    print(f"\n{name}: {size / GIB:.1f} GiB a transformer, and {working / GIB:.1f} GiB to sample")
    model.prepare_for_sampling(torch.device("meta"), working_bytes=working)
    assert len(on_the_host) == offloaded


def test_a_model_of_all_weights_is_estimated_with_its_text_encoder(tmp_path):
    layout = layout_of(tmp_path, "Wan2.1-T2V-1.3B", 80, lora=None)
    assert disk_bytes(wan_run(tmp_path, tmp_path, tmp_path, "name: a"), layout)["result"] == pytest.approx(
        29e9, rel=0.02
    )


def test_wan_for_images_has_the_shift_of_the_size_whatever_its_folder_is_called(tmp_path):
    sampler = WanSampler(write_configs(tmp_path, "Wan2.1-I2V-14B-480P"), (), torch.device("cpu"))
    settings = [sampler.settings_for(ClipShape(81, *size, 16)) for size in ((480, 832), (832, 480), (720, 1280))]
    assert [each.shift for each in settings] == [3, 3, 5]
    assert settings[0].negative_prompt.startswith("镜头晃动")
