"""The implementations of the roles that put a clip into words."""

from curation.weights._implementation import (
    CLIP_B32,
    CLIP_FILES,
    CLIP_LOCAL,
    MODEL_FILES,
    SMALL_FILES,
    TRANSFORMERS_FILES,
    Implementation,
    Weights,
)
from curation.weights.packaged import PackagedWeights
from curation.weights.remote import HubWeights

# ----------------------------------------------------------------------------------------------------------------------
# The implementations of the roles that write and merge captions.

_WRITERS = ("caption_spatial", "caption_temporal", "caption_short", "caption_long")
VLM_FILES = (*TRANSFORMERS_FILES, "*.jinja")
LOCAL_CAPTIONER = "curation.scorers.captions.local:LocalCaptioner"
_VLMS: dict[str, tuple[tuple[Weights, ...], str, dict[str, int]]] = {
    "smolvlm2_500m": (
        (
            HubWeights(
                "HuggingFaceTB/SmolVLM2-500M-Video-Instruct",
                (*SMALL_FILES, "config.json", "chat_template.json", "preprocessor_config.json"),
                2_029_990_624,
                "Apache-2.0",
                revision="4cde9d208e19519c36917aa170fffc7e381aa0ad",
                sha256="b9bfd456c9472c0acd5719d6e514c4b859891af205ee1a736552fd3497b8b0c3",
            ),
        ),
        "SmolVLM2-500M-Video-Instruct, for a CPU",
        {"frames": 3, "size": 512},  # by tests/benchmarks/captions/local_captioner.py
    ),
    "qwen3_vl_8b": (
        (
            HubWeights(
                "Qwen/Qwen3-VL-8B-Instruct",
                VLM_FILES,
                17_500_000_000,
                "Apache-2.0",
                revision="0c351dd01ed87e9c1b53cbc748cba10e6187ff3b",
            ),
        ),
        "Qwen3-VL-8B-Instruct, for a GPU",
        {},
    ),
    "transformers": ((), "any image-text-to-text model, by hub name or folder: see models.captioner", {}),
}
_CAUTIOUS: dict[str, dict[str, float | str]] = {
    # The preset prompt asks "who or what", and this model then invents a person.
    "caption_spatial": {"min_probability": 0.15, "prompt": "Describe this image in one sentence."},
    "caption_temporal": {"min_probability": 0.15},
}
"""Chosen on other clips than those of tests/benchmarks/captions/false_captions.py."""

CAPTION_MODELS = (
    Implementation(
        "caption_spatial",
        "coca_vit_l14",
        "curation.scorers.captions.coca:CocaCaptioner",
        (
            HubWeights(
                "laion/mscoco_finetuned_CoCa-ViT-L-14-laion2B-s13B-b90k",
                CLIP_FILES[1:],
                4 * 638_450_177,
                "MIT",
                revision="f895105fb18cf5ea3ba7a1172966e4cc0ad8d743",
            ),
        ),
        "CoCa ViT-L/14, fine-tuned on MS-COCO, through open_clip",
        options={"architecture": "coca_ViT-L-14"},
        local_files=("open_clip_*model.*",),
    ),
    Implementation(
        "caption_temporal",
        "videoblip_opt_2_7b",
        "curation.scorers.captions.videoblip:VideoBlipCaptioner",
        (HubWeights("kpyu/video-blip-opt-2.7b-ego4d", TRANSFORMERS_FILES, 15_500_000_000, "MIT"),),
        "VideoBLIP on OPT-2.7B, trained on Ego4D",
        local_files=MODEL_FILES,
    ),
    Implementation(
        "caption_temporal",
        "videoblip_flan_t5_xl",
        "curation.scorers.captions.videoblip:VideoBlipCaptioner",
        (HubWeights("kpyu/video-blip-flan-t5-xl-ego4d", TRANSFORMERS_FILES, 15_800_000_000, "MIT"),),
        "VideoBLIP on Flan-T5-XL, trained on Ego4D",
        local_files=MODEL_FILES,
    ),
    Implementation(
        "caption_merge",
        "smollm2_135m_bf16",
        "curation.scorers.captions.merge:CaptionMerger",
        (
            HubWeights(
                "HuggingFaceTB/SmolLM2-135M-Instruct",
                SMALL_FILES,
                269_060_552,
                "Apache-2.0",
                revision="12fd25f77366fa6b3b4b768ec3050bf629380bac",
                sha256="5af571cbf074e6d21a03528d2330792e532ca608f24ac70a143f6b369968ab8c",
            ),
        ),
        "SmolLM2-135M-Instruct as published: a weak writer, allowed no content word of its own",
        options={"new_words": 0.0},
        local_files=MODEL_FILES,
    ),
    Implementation(
        "caption_merge",
        "qwen2_5_1_5b",
        "curation.scorers.captions.merge:CaptionMerger",
        (
            HubWeights(
                "Qwen/Qwen2.5-1.5B-Instruct",
                TRANSFORMERS_FILES,
                3_090_000_000,
                "Apache-2.0",
                revision="989aa7980e4cf806f80c7fef2b1adb7bc71aa306",
            ),
        ),
        "Qwen2.5-1.5B-Instruct (the paper names no model, only a lightweight one)",
        local_files=MODEL_FILES,
    ),
    Implementation(
        "caption_merge",
        "clip_select",
        "curation.scorers.captions.merge:ClipMerger",
        (CLIP_B32,),
        "joins the sentences that CLIP ViT-B/32 finds closest to the frames; rewrites nothing",
        options={"architecture": "ViT-B-32-quickgelu", "int8": True},
        local_files=CLIP_LOCAL,
    ),
    *(
        Implementation(role, name, LOCAL_CAPTIONER, weights, doc, {"role": role, **options}, MODEL_FILES)
        for role in _WRITERS
        for name, (weights, doc, options) in _VLMS.items()
    ),
    *(
        Implementation(
            role,
            "smolvlm2_500m_cautious",
            LOCAL_CAPTIONER,
            weights,
            f"{doc}; ends a caption where it begins to guess",
            {"role": role, **options, **cautious},
            MODEL_FILES,
        )
        for role, cautious in _CAUTIOUS.items()
        for weights, doc, options in [_VLMS["smolvlm2_500m"]]
    ),
    *(
        Implementation(
            role,
            "chat",
            f"curation.scorers.captions.chat:{'ChatMerger' if role == 'caption_merge' else 'ChatCaptioner'}",
            (),
            "any model behind the chat API of vLLM, SGLang, Ollama, llama.cpp or a hosted service: see models.chat",
            batched=False,
            gpu=False,
        )
        for role in (*_WRITERS, "caption_merge")
    ),
)


# ----------------------------------------------------------------------------------------------------------------------
# The implementations of the roles that listen to a clip.

_SILERO_VAD = PackagedWeights(
    distribution="silero-vad",
    version="6.2.3",
    file="silero_vad/data/silero_vad_16k_sequence.onnx",
    sha256="9ccdacc4719d8aa7e45a77536bfabec45a03ba1f2fad5e241ab4060b24238a85",
    size_bytes=1_246_165,
    licence="MIT",
)
_WHISPER_BASE = HubWeights(
    "openai/whisper-base",
    ("preprocessor_config.json", *TRANSFORMERS_FILES),
    290_403_936,
    "Apache-2.0",
    revision="e37978b90ca9030d5170a5c07aadb050351a65bb",
    sha256="07cadb9f25677c8d50df603e66a98fbd842cce45047139baeb16e6219a1e807b",
)

AUDIO_MODELS = (
    Implementation(
        "speech",
        "silero_vad",
        "curation.scorers.speech.silero:SileroVad",
        (_SILERO_VAD,),
        "Silero VAD 6.2",
        batched=False,
        gpu=False,
    ),
    Implementation(
        "transcript",
        "whisper_base",
        "curation.scorers.transcript.whisper:Whisper",
        (_WHISPER_BASE,),
        "Whisper base by OpenAI, multilingual; or name any Whisper by hub name or folder",
        local_files=(*MODEL_FILES, "preprocessor_config.json"),
        batched=False,
        family="whisper",
    ),
)
