"""Runs musubi-tuner's three programs for Wan on a `dataset.toml`, with a few random weights in each network."""

import sys
from functools import partial
from unittest.mock import patch

import tiny_wan
import torch
from safetensors.torch import save_file

with patch("torch.cuda.current_device", return_value="cpu"):  # a default argument of its text encoder
    from musubi_tuner import wan_cache_latents, wan_cache_text_encoder_outputs, wan_train_network
    from musubi_tuner.wan.configs import WAN_CONFIGS
    from musubi_tuner.wan.modules import model, t5, tokenizers, vae

TASK = "t2v-1.3B"
VAE = {"dim": 2, "num_res_blocks": 1}
TEXT = {"vocab_size": 256, "dim_attn": 8, "dim_ffn": 8, "num_heads": 1, "encoder_layers": 1, "decoder_layers": 1}
DIT = {"dim": 24, "ffn_dim": 16, "num_heads": 1, "num_layers": 1}


def make_tiny():
    vae._video_vae = partial(vae._video_vae, **VAE)
    save_file(vae.WanVAE_(z_dim=16, temperal_downsample=[False, True, True], **VAE).state_dict(), "vae.safetensors")
    t5.umt5_xxl = partial(t5.umt5_xxl, **TEXT)
    save_file(t5.umt5_xxl(encoder_only=True).state_dict(), "t5.safetensors")
    tokenizers.AutoTokenizer.from_pretrained = lambda *_, **__: tiny_wan.tokenizer()
    WAN_CONFIGS[TASK].update(DIT)
    dit = model.WanModel(**DIT)
    torch.nn.init.normal_(dit.head.head.weight)  # its zeros would let no gradient through
    save_file(dit.state_dict(), "dit.safetensors")


def run(program, options):
    sys.argv[1:] = ["--dataset_config", CONFIGURATION, *options.split()]
    program.main()


if __name__ == "__main__":
    CONFIGURATION = sys.argv[1]
    make_tiny()
    run(wan_cache_latents, "--vae vae.safetensors --vae_dtype float32")
    run(wan_cache_text_encoder_outputs, "--t5 t5.safetensors")
    run(
        wan_train_network,
        f"--task {TASK} --dit dit.safetensors --sdpa --mixed_precision no --max_data_loader_n_workers 0 "
        "--network_module networks.lora_wan --network_dim 2 --optimizer_type adamw --learning_rate 1e-3 "
        "--max_train_epochs 1 --output_dir output --output_name lora",
    )
