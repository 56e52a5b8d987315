"""A SigLIP model with small random weights, in the layout of the hub."""

from pathlib import Path

import torch
from tokenizers import Tokenizer, models, pre_tokenizers


def folder(at: Path) -> Path:
    from transformers import SiglipConfig, SiglipModel

    words = ["<pad>", "<unk>", "a", "dog", "cat"]
    tower = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    text = tower | {"vocab_size": len(words), "max_position_embeddings": 8, "bos_token_id": None, "eos_token_id": None}
    torch.manual_seed(0)
    model = SiglipModel(SiglipConfig(text_config=text, vision_config=tower | {"image_size": 32, "patch_size": 16}))
    model.save_pretrained(at)
    tokenizer = Tokenizer(models.WordLevel({word: number for number, word in enumerate(words)}, "<unk>"))
    tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
    tokenizer.save(str(at / "tokenizer.json"))
    return at
