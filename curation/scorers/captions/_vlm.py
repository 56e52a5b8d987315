"""A vision-language model loaded with transformers, once per process however many roles it plays."""

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import cv2
import numpy as np
import torch
from numpy.typing import NDArray
from PIL import Image

from curation.scorers.captions._reasoning import CLOSE, OPEN
from curation.scorers.captions.videoblip import refuse_missing
from curation.scoring import int8 as _int8
from curation.weights.compat import ensure_torchvision
from curation.weights.packaged import WeightsUnavailable

Frames = Sequence[NDArray[np.uint8]]
Token = tuple[str, float]
"""Its text and its probability."""

_SMOLVLM = ("smolvlm", "idefics3")
_OVERFLOW_IN_FLOAT16 = ("gemma", "glm4")
_loaded: WeakValueDictionary[tuple[Path, str, bool], "VisionLanguageModel"] = WeakValueDictionary()


class Answer(NamedTuple):
    """What the model wrote about a clip, with any reasoning; whether it ran out of tokens; each token's probability."""

    text: str
    cut_off: bool
    tokens: list[Token]


def shared(folder: Path, device: str, int8: bool) -> "VisionLanguageModel":
    """The model in `folder`; `int8` applies where the device supports it. Raises WeightsUnavailable."""
    key = folder.resolve(), device, int8 and device == "cpu" and _int8.available()
    model = _loaded[key] = _loaded.get(key) or VisionLanguageModel(*key)
    return model


class VisionLanguageModel:
    """Anything that `AutoModelForImageTextToText` loads. Code in the model's repository is never run."""

    def __init__(self, folder: Path, device: str, int8: bool) -> None:
        ensure_torchvision()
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
        self._model = model.eval().requires_grad_(False).to(device)
        tokenizer = self._processor.tokenizer
        tokenizer.padding_side = "left"
        tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
        ends = [model.generation_config.eos_token_id, tokenizer.eos_token_id, tokenizer.sep_token_id]
        self._ends = {*np.hstack(ends).tolist(), tokenizer.pad_token_id}
        added = tokenizer.added_tokens_decoder.items()
        self._hidden = {number for number, token in added if token.special and token.content not in (OPEN, CLOSE)}
        self.follows_prompts = bool(self._processor.chat_template)
        self._encoded: dict[bytes, torch.Tensor] = {}
        self._is_smolvlm = model.config.model_type in _SMOLVLM
        if self._is_smolvlm:
            if int8:
                _int8.quantize(model)
            model.model.vision_model = _CachedEncoder(model.model.vision_model, self._encoded)

    def forget(self) -> None:
        """Free the encoded frames."""
        self._encoded.clear()

    @torch.inference_mode()
    def describe(self, clips: Sequence[Frames], prompt: str, size_px: int, tokens: int) -> list[Answer]:
        """Greedy decoding of one batch.

        Raises:
            FloatingPointError: the model overflows in float16.
        """
        inputs = self._inputs(clips, prompt, size_px).to(self._model.device, dtype=self._model.dtype)
        checks = [_refuse_overflow] if self._model.dtype == torch.float16 else []
        steps: list[list[float]] = []

        def note_probability(_: torch.Tensor, logits: torch.Tensor) -> torch.Tensor:
            steps.append(logits.float().softmax(-1).amax(-1).tolist())
            return logits

        written = self._model.generate(
            **inputs,
            max_new_tokens=tokens,
            do_sample=False,
            use_cache=True,
            logits_processor=[*checks, note_probability],
        )
        opening = ""
        if self.follows_prompts and not self._model.config.is_encoder_decoder:
            written = written[:, inputs["input_ids"].shape[1] :]
            if self._chat(clips[0], prompt).rstrip().endswith(OPEN):  # the template has begun the reasoning
                opening = OPEN
        return [
            Answer(
                opening + self._text(ids), ids[-1] not in self._ends, self._tokens(ids[-len(steps) :], probabilities)
            )
            for ids, probabilities in zip(written.tolist(), zip(*steps, strict=True), strict=False)
        ]

    @torch.inference_mode()
    def first_tokens(self, clips: Sequence[Frames], prompt: str, size_px: int, most: int) -> list[list[Token]]:
        """For each clip, the most likely first tokens of the answer."""
        inputs = self._inputs(clips, prompt, size_px, at_once=True).to(self._model.device, dtype=self._model.dtype)
        options = {"max_new_tokens": 1, "do_sample": False, "output_logits": True, "return_dict_in_generate": True}
        (logits,) = self._model.generate(**inputs, **options).logits
        best = _refuse_overflow(logits, logits).float().softmax(-1).topk(most)
        return list(map(self._tokens, best.indices.tolist(), best.values.tolist()))

    def _tokens(self, ids: list[int], probabilities: Sequence[float]) -> list[Token]:
        tokens = zip((self._text([each]) for each in ids), probabilities, strict=True)
        return [(text, probability) for text, probability in tokens if text]

    def _text(self, ids: list[int]) -> str:
        """Without special tokens, except for the marks around reasoning."""
        return str(self._processor.tokenizer.decode([number for number in ids if number not in self._hidden]))

    def _chat(self, frames: Frames, prompt: str) -> str:
        content = [*({"type": "image"} for _ in frames), {"type": "text", "text": prompt}]
        template = self._processor.chat_template
        switch = {"enable_thinking": False} if "enable_thinking" in str(template) else {}
        messages = [{"role": "user", "content": content}]
        return str(self._processor.apply_chat_template(messages, add_generation_prompt=True, **switch))

    def _inputs(self, clips: Sequence[Frames], prompt: str, size_px: int, *, at_once: bool = False) -> Any:
        """`at_once`: end the reasoning that the template has begun, so that the next token is the answer's first."""
        images = [[_image(frame, size_px) for frame in frames] for frames in clips]
        # The processor moves the bytes to the device, and then resizes and normalises them.
        options: dict[str, Any] = {"return_tensors": "pt", "device": self._model.device}
        if not self.follows_prompts:  # BLIP, GIT: they caption one image unasked
            return self._processor(images=[image for (image,) in images], **options)
        texts = [self._chat(frames, prompt) for frames in clips]
        if at_once:
            texts = [f"{text}\n{CLOSE}\n\n" if text.rstrip().endswith(OPEN) else text for text in texts]
        options |= self._one_tile(size_px) if self._is_smolvlm else {}
        if (start := self._processor.tokenizer.bos_token) and texts[0].startswith(start):
            options["add_special_tokens"] = False  # the template has added it
        return self._processor(text=texts, images=images, padding=True, **options)

    def _one_tile(self, size_px: int) -> dict[str, Any]:
        """By default SmolVLM enlarges a 16:9 frame to 13 tiles of 512 px. This makes it one of at most `size_px`."""
        config = self._model.config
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
    if device == "cpu":
        return torch.float32
    before_ampere = device.startswith("cuda") and not torch.cuda.is_bf16_supported(including_emulation=False)
    if not before_ampere:
        return torch.bfloat16
    return torch.float32 if any(family in model_type for family in _OVERFLOW_IN_FLOAT16) else torch.float16


def _refuse_overflow(_: torch.Tensor, logits: torch.Tensor) -> torch.Tensor:
    """Greedy decoding takes any token for the largest of NaNs, and would write on."""
    if logits.isnan().any():
        raise FloatingPointError("the captioner overflowed in float16; use a GPU with bfloat16 (Ampere or newer)")
    return logits


def _image(frame: NDArray[np.uint8], short_side_px: int) -> Image.Image:
    scale = short_side_px / min(frame.shape[:2])
    if scale < 1:
        frame = cv2.resize(frame, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA)
    return Image.fromarray(frame)
