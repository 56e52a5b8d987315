"""CLIP's image and text encoders against the published ones."""

import json
import warnings

import pytest
import torch
from torch import Tensor, nn

from model.conditioning.image import OpenClipImageEncoder, TransformersImageEncoder, clip_pixels, resize_antialiased
from model.conditioning.open_clip_weights import EncoderError, load_tower, save_tower
from model.conditioning.text import OpenClipTextEncoder, TransformersTextEncoder, tokenize, warn_of_cut_prompts
from tests.model.conditioning.images import smooth_image

pytestmark = pytest.mark.quick
OPEN_CLIP = {
    "embed_dim": 24,
    "vision_cfg": {"image_size": 64, "layers": 2, "width": 32, "head_width": 16, "patch_size": 16},
    "text_cfg": {"context_length": 77, "vocab_size": 49408, "width": 32, "heads": 2, "layers": 3},
}


@pytest.mark.parametrize("size", [(576, 1024), (64, 128), (224, 224), (200, 500), (301, 223)])
def test_preprocessing_equals_diffusers(size):
    from diffusers.pipelines.stable_video_diffusion.pipeline_stable_video_diffusion import _resize_with_antialiasing

    image = smooth_image(2, 3, *size)
    torch.testing.assert_close(
        resize_antialiased(image, (224, 224)), _resize_with_antialiasing(image, (224, 224)), atol=2e-6, rtol=0
    )


def test_preprocessing_normalises_as_clip():
    grey = clip_pixels(torch.zeros(1, 3, 50, 80))
    expected = (0.5 - torch.tensor([0.48145466, 0.4578275, 0.40821073])) / torch.tensor(
        [0.26862954, 0.26130258, 0.27577711]
    )
    torch.testing.assert_close(grey, expected.view(1, 3, 1, 1).expand(1, 3, 224, 224), atol=1e-5, rtol=0)
    # Antialiased: fine stripes become grey instead of aliasing into waves.
    stripes = torch.tensor([1.0, -1.0]).repeat(448)[None, None, None].expand(1, 3, 896, 896)
    assert clip_pixels(stripes)[..., 5:-5].std((-1, -2)).max() < 0.02


def test_a_prompt_that_is_cut_says_what_is_not_read():
    with pytest.warns(UserWarning, match=r"too long; this is ignored: 'w w the end'"):
        warn_of_cut_prompts(["a dog", "w " * 77 + "the end"])
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        warn_of_cut_prompts(["a dog", "", "w " * 75])


def open_clip(seed: int = 0):
    from open_clip import CLIP

    torch.manual_seed(seed)
    return CLIP(**OPEN_CLIP).eval()


def test_open_clip_and_transformers_image_towers_agree():
    """The published encoder exists in both containers: the same weights give the same token in both."""
    from transformers import CLIPVisionConfig, CLIPVisionModelWithProjection

    visual = open_clip().visual
    config = CLIPVisionConfig(
        hidden_size=32,
        intermediate_size=128,
        num_hidden_layers=2,
        num_attention_heads=2,
        image_size=64,
        patch_size=16,
        projection_dim=24,
        hidden_act="gelu",
    )
    theirs = CLIPVisionModelWithProjection(config).eval()
    state = {
        "vision_model.embeddings.class_embedding": visual.class_embedding,
        "vision_model.embeddings.patch_embedding.weight": visual.conv1.weight,
        "vision_model.embeddings.position_embedding.weight": visual.positional_embedding,
        "vision_model.pre_layrnorm.weight": visual.ln_pre.weight,
        "vision_model.pre_layrnorm.bias": visual.ln_pre.bias,
        "vision_model.post_layernorm.weight": visual.ln_post.weight,
        "vision_model.post_layernorm.bias": visual.ln_post.bias,
        "visual_projection.weight": visual.proj.T,
    } | transformer_state(visual.transformer, "vision_model.encoder.layers")
    missing, surplus = theirs.load_state_dict(state, strict=False)
    assert not surplus
    assert all("position_ids" in key for key in missing)
    image = smooth_image(2, 3, 96, 160)
    a, b = OpenClipImageEncoder(visual)(image), TransformersImageEncoder(theirs)(image)
    assert a.shape == (2, 24)
    torch.testing.assert_close(a, b, atol=1e-5, rtol=1e-4)


def transformer_state(transformer: nn.Module, prefix: str) -> dict[str, Tensor]:
    """open_clip's residual blocks under transformers' names."""
    state = {}
    for i, block in enumerate(transformer.resblocks):
        weights, biases = block.attn.in_proj_weight.chunk(3), block.attn.in_proj_bias.chunk(3)
        for name, weight, bias in zip("qkv", weights, biases, strict=True):
            state[f"{prefix}.{i}.self_attn.{name}_proj.weight"] = weight
            state[f"{prefix}.{i}.self_attn.{name}_proj.bias"] = bias
        for ours, name in (
            (block.attn.out_proj, "self_attn.out_proj"),
            (block.ln_1, "layer_norm1"),
            (block.ln_2, "layer_norm2"),
            (block.mlp.c_fc, "mlp.fc1"),
            (block.mlp.c_proj, "mlp.fc2"),
        ):
            state[f"{prefix}.{i}.{name}.weight"], state[f"{prefix}.{i}.{name}.bias"] = ours.weight, ours.bias
    return state


def test_text_is_the_penultimate_layer_and_agrees_with_transformers():
    """SD 2.1's diffusers directory has one layer less instead: both give the same 77 tokens."""
    from transformers import CLIPTextConfig, CLIPTextModel

    clip = open_clip(1)
    encoder = OpenClipTextEncoder(clip)
    prompts = ["a dog on a beach", "", "many words " * 60]
    tokens = encoder(prompts)
    assert tokens.shape == (3, 77, 32)
    config = CLIPTextConfig(
        hidden_size=32,
        intermediate_size=128,
        num_hidden_layers=2,
        num_attention_heads=2,
        hidden_act="gelu",
        vocab_size=49408,
        max_position_embeddings=77,
    )
    theirs = CLIPTextModel(config).eval()
    first = next(iter(theirs.state_dict())).partition("embeddings")[0]  # transformers 5 dropped the prefix text_model.
    state = {
        f"{first}embeddings.token_embedding.weight": clip.token_embedding.weight,
        f"{first}embeddings.position_embedding.weight": clip.positional_embedding,
        f"{first}final_layer_norm.weight": clip.ln_final.weight,
        f"{first}final_layer_norm.bias": clip.ln_final.bias,
    } | {
        key: value
        for key, value in transformer_state(clip.transformer, f"{first}encoder.layers").items()
        if ".layers.2." not in key
    }
    missing, surplus = theirs.load_state_dict(state, strict=False)
    assert not surplus
    assert all("position_ids" in key for key in missing)
    torch.testing.assert_close(tokens, TransformersTextEncoder(theirs)(prompts), atol=1e-5, rtol=1e-4)
    with torch.no_grad():  # the last block is not read ...
        clip.transformer.resblocks[-1].mlp.c_fc.weight.zero_()
    assert torch.equal(encoder(prompts), tokens)
    with torch.no_grad():  # ... the one before is
        clip.transformer.resblocks[-2].mlp.c_fc.weight.zero_()
    assert not torch.equal(encoder(prompts), tokens)


def test_tokens_are_clips():
    tokens = tokenize(["a dog"])
    assert tokens[0, :5].tolist() == [49406, 320, 1929, 49407, 0]
    assert tokenize(["word " * 100]).shape == (1, 77)
    assert tokenize(["word " * 100])[0, -1] == 49407


@pytest.mark.parametrize("tower", ["image", "text"])
def test_open_clip_towers_survive_the_directory(tmp_path, tower):
    clip = open_clip(2)
    if tower == "image":
        save_tower(clip.visual, OPEN_CLIP, tmp_path)
        loaded = OpenClipImageEncoder(load_tower(tmp_path, "image", torch.float32)[0])
        image = smooth_image(1, 3, 64, 64)
        assert torch.equal(loaded(image), OpenClipImageEncoder(clip.visual)(image))
    else:
        encoder = OpenClipTextEncoder(clip, OPEN_CLIP)
        save_tower(encoder, OPEN_CLIP, tmp_path)
        loaded = OpenClipTextEncoder(*load_tower(tmp_path, "text", torch.float32))
        assert torch.equal(loaded(["a dog"]), encoder(["a dog"]))
    broken = json.loads((tmp_path / "open_clip_config.json").read_text())
    broken["model_cfg"][{"image": "vision_cfg", "text": "text_cfg"}[tower]]["layers"] = 5
    (tmp_path / "open_clip_config.json").write_text(json.dumps(broken))
    with pytest.raises(EncoderError, match=r"keys? missing"):
        load_tower(tmp_path, tower, torch.float32)
