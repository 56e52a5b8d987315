"""The models, at their published sizes with random weights, and the clips. Each is written once to the work folder."""

import shutil
import string
from collections.abc import Callable
from functools import wraps
from pathlib import Path

import torch

from tests.benchmarks.trainer.svd_directory import VAE, VISION
from tests.curation import tiny_language_model, tiny_open_clip, tiny_video_blip
from tests.gpu_report.bench import DEVICE, ON_GPU, clipmill
from tests.media import film
from tests.model.families.tiny_wan import write_wan
from tests.model.tasks import published_directory

_TEXT_LAYERS_OF_WAN = 2  # of 24: captions are encoded before the steps that are timed


def _once(write: Callable[[Path], None]) -> Callable[[], Path]:
    """The function's name is that of its folder."""

    @wraps(write)
    def folder() -> Path:
        path = Path(write.__name__).absolute()
        done = path.with_suffix(".done")
        if not done.exists():
            shutil.rmtree(path, ignore_errors=True)
            with DEVICE:  # which draws billions of numbers much sooner
                write(path)
            torch.cuda.empty_cache()
            done.touch()
        return path

    return folder


@_once
def svd(path: Path) -> None:
    """SVD-XT, for image-to-video."""
    published = {"unet": {"num_frames": 25, "num_attention_heads": (5, 10, 20, 20)}, "vae": VAE, "vision": VISION}
    published_directory.save(path, **(published if ON_GPU else published_directory.TINY))


@_once
def text_encoder(path: Path) -> None:
    """That of Stable Diffusion 2.1."""
    from transformers import CLIPTextConfig, CLIPTextModel

    width, layers = (1024, 23) if ON_GPU else (32, 1)
    sizes = {"hidden_size": width, "intermediate_size": 4 * width, "num_hidden_layers": layers}
    CLIPTextModel(CLIPTextConfig(num_attention_heads=16, hidden_act="gelu", **sizes)).save_pretrained(
        path / "text_encoder"
    )


@_once
def wan(path: Path) -> None:
    """Wan 2.1 T2V 1.3B."""
    if not ON_GPU:
        write_wan(path)
        return
    from diffusers import AutoencoderKLWan, UniPCMultistepScheduler, WanPipeline, WanTransformer3DModel
    from transformers import T5Tokenizer, UMT5Config, UMT5EncoderModel

    pieces = ["<pad>", "</s>", "<unk>", "\u2581", *string.ascii_lowercase, *string.digits]
    text = UMT5Config(
        vocab_size=len(pieces), d_model=4096, d_kv=64, d_ff=10240, num_layers=_TEXT_LAYERS_OF_WAN, num_heads=64
    )
    pipeline = WanPipeline(
        vae=AutoencoderKLWan(),
        transformer=WanTransformer3DModel(num_attention_heads=12, ffn_dim=8960, num_layers=30),
        tokenizer=T5Tokenizer(vocab=[(piece, -1.0) for piece in pieces], extra_ids=0),
        text_encoder=UMT5EncoderModel(text),
        scheduler=UniPCMultistepScheduler(prediction_type="flow_prediction", use_flow_sigmas=True, flow_shift=3.0),
    )
    pipeline.text_encoder.config.tie_word_embeddings = False  # as published
    pipeline.save_pretrained(path)


@_once
def dataset(path: Path) -> None:
    """A captioned clip of real footage: five seconds at 720p, or on a CPU those of a smaller video."""
    videos = path.with_name("captioned")
    videos.mkdir(exist_ok=True)
    shutil.copy(film("bigbuckbunny.mp4" if ON_GPU else "carphone_pristine.mp4"), videos / "clip.mp4")
    (videos / "clip.txt").write_text("a rabbit stretches in front of its burrow")
    clipmill("curate", videos, "-o", path, "--preset", "none", "--set", "scores.text=off")


@_once
def paper(path: Path) -> None:
    """The models of the profile `paper`, each under the name of its role. CRAFT and Open-NSFW come with packages."""
    import open_clip
    from torchvision.models.optical_flow import raft_large, raft_small

    path.mkdir()
    clip = open_clip.get_model_config("ViT-L-14-quickgelu") if ON_GPU else tiny_open_clip.CLIP
    coca = open_clip.get_model_config("coca_ViT-L-14") if ON_GPU else tiny_open_clip.COCA
    torch.save((raft_large if ON_GPU else raft_small)().state_dict(), path / "flow")
    torch.save(torch.nn.Linear(clip["embed_dim"], 1).state_dict(), path / "aesthetic")
    tiny_open_clip.folder(path / "similarity", clip)
    tiny_open_clip.folder(path / "caption_spatial", coca)
    tiny_video_blip.folder(path / "caption_temporal", "opt", tiny_video_blip.PUBLISHED if ON_GPU else None)
    tiny_language_model.folder(path / "caption_merge", tiny_language_model.QWEN_1_5B if ON_GPU else None)


def paper_roles() -> dict[str, dict[str, str]]:
    """Return `models.roles` of a job spec. RAFT has no tiny size, so a CPU gets the smallest."""
    roles = {weights.name: {"weights": str(weights)} for weights in paper().iterdir()}
    if not ON_GPU:
        roles["flow"]["implementation"] = "raft_small_400"
    return roles
