"""A vision-language model loaded with transformers, once per process however many roles it plays."""

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import cv2
import numpy as np
import torch
from numpy.typing import NDArray
from PIL import Image

from curation.precision import fast_dtype
from curation.scorers.captions._reasoning import CLOSE, OPEN
from curation.scorers.captions.asking import TimedFrames
from curation.scorers.captions.videoblip import refuse_missing
from curation.scoring import int8 as _int8
from curation.weights.packaged import WeightsUnavailable

_SMOLVLM = ("smolvlm", "idefics3")
_OVERFLOW_IN_FLOAT16 = ("gemma", "glm4")
_loaded: WeakValueDictionary[tuple[Path, str, bool], VisionLanguageModel] = WeakValueDictionary()


def shared(folder: Path, device: str, int8: bool) -> VisionLanguageModel:
    """The model in `folder`; `int8` applies where the device supports it. Raises WeightsUnavailable."""
    key = folder.resolve(), device, int8 and device == "cpu" and _int8.available()
    model = _loaded[key] = _loaded.get(key) or VisionLanguageModel(*key)
    return model


class VisionLanguageModel:
    """Anything that `AutoModelForImageTextToText` loads. Code in the model's repository is never run.

    Attributes:
        takes_video: it merges neighbouring frames of a video into one set of tokens, as Qwen-VL does.
        ends: the tokens that end an answer.
    """

    def __init__(self, folder: Path, device: str, int8: bool) -> None:
        from transformers import AutoConfig, AutoModelForImageTextToText, AutoProcessor
        from transformers.utils import logging

        logging.disable_progress_bar()
        local = {"local_files_only": True, "trust_remote_code": False}
        try:
            self._processor = AutoProcessor.from_pretrained(folder, **local)
            dtype = _dtype(device, AutoConfig.from_pretrained(folder, **local).model_type)
            model, report = AutoModelForImageTextToText.from_pretrained(
                folder, dtype=dtype, output_loading_info=True, **local
            )
        except (OSError, ValueError, RuntimeError, ImportError) as error:
            reason = str(error).strip().partition("\n")[0]
            raise WeightsUnavailable(f"{folder} cannot be loaded as an image-text-to-text model: {reason}") from error
        refuse_missing(report, folder)
        self.model = model.eval().requires_grad_(False).to(device)
        self.tokenizer = tokenizer = self._processor.tokenizer
        tokenizer.padding_side = "left"
        tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
        ends = [model.generation_config.eos_token_id, tokenizer.eos_token_id, tokenizer.sep_token_id]
        self.ends = {*np.hstack(ends).tolist(), tokenizer.pad_token_id}
        added = tokenizer.added_tokens_decoder.items()
        self._hidden = {number for number, token in added if token.special and token.content not in (OPEN, CLOSE)}
        self.follows_prompts = bool(self._processor.chat_template)
        self.takes_video = getattr(getattr(self._processor, "video_processor", None), "temporal_patch_size", 1) > 1
        self._encoded: dict[bytes, torch.Tensor] = {}
        self._is_smolvlm = model.config.model_type in _SMOLVLM
        if self._is_smolvlm:
            if int8:
                _int8.quantize(model)
            model.model.vision_model = _CachedEncoder(model.model.vision_model, self._encoded)

    def forget(self) -> None:
        """Free the encoded frames."""
        self._encoded.clear()

    def text(self, ids: list[int]) -> str:
        """Decode without special tokens, except for the marks around reasoning."""
        return str(self.tokenizer.decode([number for number in ids if number not in self._hidden]))

    def chat(self, media: Sequence[str], prompt: str) -> str:
        """The text up to the answer, with a placeholder for each `image` or `video`."""
        content = [*({"type": kind} for kind in media), {"type": "text", "text": prompt}]
        template = self._processor.chat_template
        switch = {"enable_thinking": False} if "enable_thinking" in str(template) else {}
        messages = [{"role": "user", "content": content}]
        return str(self._processor.apply_chat_template(messages, add_generation_prompt=True, **switch))

    def inputs(self, clips: Sequence[TimedFrames], texts: Sequence[str], size_px: int, as_video: bool) -> Any:
        """The tensors of a batch, on the model's device."""
        # The processor moves the bytes to the device, and then resizes and normalises them.
        options: dict[str, Any] = {"return_tensors": "pt", "device": self.model.device}
        if as_video:
            options |= self._videos(clips, size_px)
        else:
            options["images"] = [[Image.fromarray(_reduced(frame, size_px)) for frame in frames] for frames in clips]
        if self.follows_prompts:
            options |= {"text": list(texts), "padding": True}
            options |= self._one_tile(size_px) if self._is_smolvlm else {}
            if (start := self.tokenizer.bos_token) and texts[0].startswith(start):
                options["add_special_tokens"] = False  # the template has added it
        else:  # BLIP, GIT: they caption one image unasked
            options["images"] = [image for (image,) in options["images"]]
        return self._processor(**options).to(self.model.device, dtype=self.model.dtype)

    def _videos(self, clips: Sequence[TimedFrames], size_px: int) -> dict[str, Any]:
        videos, metadata = [], []
        for clip in clips:
            indices = [*range(len(clip)), *[-1] * (len(clip) % 2)]  # frames are merged in pairs
            videos.append(np.stack([_reduced(clip[index], size_px) for index in indices]))
            # Times are given as frame numbers, here of a video with a frame each millisecond.
            times_ms = np.round(1000 * clip.times_s[indices]).astype(int).tolist()
            metadata.append(
                {"fps": 1000, "frames_indices": times_ms, "total_num_frames": 1000 * len(indices) / clip.fps}
            )
        options = {"videos": videos, "video_metadata": metadata, "do_sample_frames": False}
        if hasattr(self._processor.video_processor, "cap_pixels_per_frame"):  # it warns unless told
            options["cap_pixels_per_frame"] = False
        return options

    def _one_tile(self, size_px: int) -> dict[str, Any]:
        """By default SmolVLM enlarges a 16:9 frame to 13 tiles of 512 px. This makes it one of at most `size_px`."""
        config = self.model.config
        token_px = config.vision_config.patch_size * config.scale_factor
        side = max(1, min(size_px, config.vision_config.image_size) // token_px)
        self._processor.image_seq_len = side**2
        size = {"longest_edge": side * token_px}
        return {"do_image_splitting": False, "do_resize": False, "max_image_size": size}


class _CachedEncoder(torch.nn.Module):
    """SmolVLM's vision encoder, which then encodes a frame once for all of its captions."""

    def __init__(self, encoder: torch.nn.Module, cache: dict[bytes, torch.Tensor]) -> None:
        super().__init__()
        self.encoder, self._cache = encoder, cache

    def forward(self, pixel_values: torch.Tensor, **_: Any) -> Any:
        from transformers.modeling_outputs import BaseModelOutputWithPooling

        keys = [hashlib.sha256(image.float().cpu().numpy().tobytes()).digest() for image in pixel_values]
        for key, image in zip(keys, pixel_values, strict=True):
            if key not in self._cache:  # one at a time stays in the CPU's cache; tiles are unpadded and need no mask
                self._cache[key] = self.encoder(pixel_values=image[None]).last_hidden_state
        return BaseModelOutputWithPooling(last_hidden_state=torch.cat([self._cache[key] for key in keys]))


def _dtype(device: str, model_type: str) -> torch.dtype:
    return fast_dtype(device, overflows_float16=any(family in model_type for family in _OVERFLOW_IN_FLOAT16))


def _reduced(frame: NDArray[np.uint8], short_side_px: int) -> NDArray[np.uint8]:
    scale = short_side_px / min(frame.shape[:2])
    if scale < 1:
        return np.asarray(cv2.resize(frame, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA), np.uint8)
    return frame
