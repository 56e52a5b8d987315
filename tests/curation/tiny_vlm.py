"""Vision and vision-language models in the layout of transformers, with small random configurations."""

from pathlib import Path
from typing import Any

import torch

_LAYERS = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2}
_LAYERS |= {"initializer_range": 0.3}  # large enough for the image to decide the words
_TEXT = {**_LAYERS, "vocab_size": 64, "num_key_value_heads": 2, "pad_token_id": 0, "eos_token_id": 1}
_QWEN_TEMPLATE = (
    "{% for part in messages[0].content %}"
    "{{ part.text or '<|vision_start|><|' + part.type + '_pad|><|vision_end|>' }}{% endfor %}"
)


def smolvlm(at: Path) -> Path:
    hf = _transformers()
    tokenizer = _tokenizer("<image>", "<fake_token_around_image>", "<global-img>", "<end_of_utterance>")
    parts = hf.SmolVLMImageProcessor(), tokenizer, hf.SmolVLMVideoProcessor()
    hf.SmolVLMProcessor(*parts, chat_template=_template("<image>")).save_pretrained(at)
    vision = {**_LAYERS, "image_size": 64, "patch_size": 8}
    config = hf.SmolVLMConfig(text_config=dict(_TEXT), vision_config=vision, image_token_id=3, pad_token_id=0)
    hf.SmolVLMForConditionalGeneration(config).save_pretrained(at)
    return at


def qwen3_vl(at: Path) -> Path:
    hf = _transformers()
    marks = "<|vision_start|>", "<|image_pad|>", "<|vision_end|>"
    parts = hf.Qwen2VLImageProcessor(patch_size=16), _tokenizer(*marks, "<|video_pad|>"), hf.Qwen3VLVideoProcessor()
    hf.Qwen3VLProcessor(*parts, chat_template=_QWEN_TEMPLATE).save_pretrained(at)
    rope = {"rope_type": "default", "rope_theta": 1e4, "mrope_section": [6, 5, 5]}
    vision = {"depth": 1, "hidden_size": 32, "intermediate_size": 32, "num_heads": 2, "out_hidden_size": 64}
    config = hf.Qwen3VLConfig(
        text_config={**_TEXT, "head_dim": 32, "rope_parameters": rope},
        vision_config={**vision, "deepstack_visual_indexes": [0], "initializer_range": 0.1},
        vision_start_token_id=3,
        image_token_id=4,
        vision_end_token_id=5,
        video_token_id=6,
    )
    hf.Qwen3VLForConditionalGeneration(config).save_pretrained(at)
    return at


def qwen2_5_vl(at: Path) -> Path:
    hf = _transformers()
    tokenizer = _tokenizer("<|vision_start|>", "<|image_pad|>", "<|vision_end|>", "<|video_pad|>")
    parts = hf.Qwen2VLImageProcessor(), tokenizer, hf.Qwen2VLVideoProcessor()
    hf.Qwen2_5_VLProcessor(*parts, chat_template=_QWEN_TEMPLATE).save_pretrained(at)
    rope = {"rope_type": "default", "rope_theta": 1e4, "mrope_section": [6, 5, 5]}
    vision = {"depth": 1, "hidden_size": 32, "intermediate_size": 32, "num_heads": 2, "out_hidden_size": 64}
    config = hf.Qwen2_5_VLConfig(
        text_config={**_TEXT, "bos_token_id": None, "rope_parameters": rope},
        vision_config={**vision, "fullatt_block_indexes": [0], "initializer_range": 0.1},
        vision_start_token_id=3,
        image_token_id=4,
        vision_end_token_id=5,
        video_token_id=6,
    )
    hf.Qwen2_5_VLForConditionalGeneration(config).save_pretrained(at)
    return at


def blip(at: Path) -> Path:
    """Has no chat template."""
    hf = _transformers()
    hf.BlipProcessor(hf.BlipImageProcessor(size={"height": 32, "width": 32}), _tokenizer("<s>")).save_pretrained(at)
    text = {**_TEXT, "bos_token_id": 3, "sep_token_id": 1}
    config = hf.BlipConfig(text_config=text, vision_config={**_LAYERS, "image_size": 32})
    hf.BlipForConditionalGeneration(config).save_pretrained(at)
    return at


def classifier(at: Path, *labels: str) -> Path:
    hf = _transformers()
    hf.ViTImageProcessor(size={"height": 32, "width": 32}).save_pretrained(at)
    config = hf.ViTConfig(**_LAYERS, image_size=32, id2label=dict(enumerate(labels)))
    hf.ViTForImageClassification(config).save_pretrained(at)
    return at


def _transformers() -> Any:
    import transformers

    torch.manual_seed(0)
    return transformers


def _tokenizer(*special: str) -> Any:
    from tokenizers import Tokenizer, models, pre_tokenizers
    from transformers import PreTrainedTokenizerFast

    words = ["<pad>", "</s>", "<unk>", *special, *(f"w{k}" for k in range(61 - len(special)))]
    inner = Tokenizer(models.WordLevel({word: k for k, word in enumerate(words)}, unk_token="<unk>"))
    inner.pre_tokenizer = pre_tokenizers.Whitespace()
    inner.add_special_tokens(list(special))
    return PreTrainedTokenizerFast(tokenizer_object=inner, pad_token="<pad>", eos_token="</s>", unk_token="<unk>")


def _template(image: str) -> str:
    return "{% for part in messages[0].content %}{{ part.text or '" + image + "' }}{% endfor %}"
