"""What can play each role: role -> implementation -> weights, and which one each profile takes.

A *role* is what a stage needs (a learned flow, an image-text similarity); an *implementation* is a class that plays it;
its *weights* are a file of an installed package, a published file, a repository of the hub, or a path that the user
names. Names say what a model is: nothing is called CLIP, RAFT, CoCa or VideoBLIP unless it is.
"""

from dataclasses import replace

from curation.weights import packaged
from curation.weights import published as _published
from curation.weights._implementation import CLIP_B32 as CLIP_B32
from curation.weights._implementation import (
    CLIP_FILES,
    CLIP_LOCAL,
    MODEL_FILES,
    OPENAI_CLIP_FILES,
    Implementation,
)
from curation.weights._implementation import Weights as Weights
from curation.weights._language_models import AUDIO_MODELS, CAPTION_MODELS
from curation.weights._language_models import LOCAL_CAPTIONER as LOCAL_CAPTIONER
from curation.weights._language_models import VLM_FILES as VLM_FILES
from curation.weights.remote import HubWeights, UrlWeights

ROLES: dict[str, str] = {
    "text": "text detection: area under text, and watermarks",
    "flow": "learned optical flow: the motion score of the last stage",
    "similarity": "image and text embeddings: caption similarity, search, near-duplicates",
    "aesthetic": "how good a frame looks",
    "quality": "no-reference image quality: the score niqe",
    "nsfw": "probability that a frame is not safe for work",
    "faces": "face detection: the scores faces and face_area",
    "caption_spatial": "caption of the middle frame",
    "caption_temporal": "caption of the whole clip",
    "caption_short": "caption of the whole clip in one sentence",
    "caption_long": "caption of the whole clip in a paragraph",
    "caption_merge": "merges the spatial and the temporal caption",
    "speech": "voice activity detection: the score speech, and splitting long shots in pauses",
    "transcript": "speech recognition: text, language and word times",
}


_YUNET = UrlWeights(
    "https://huggingface.co/opencv/face_detection_yunet/resolve/main/face_detection_yunet_2023mar.onnx",
    "face_detection_yunet_2023mar.onnx",
    "8f2383e4dd3cfbb4553ea8718107fc0423210dc964f9f4280604804ed2552fa4",
    232_589,
    "MIT",
)
_RAFT_SMALL = UrlWeights(
    "https://download.pytorch.org/models/raft_small_C_T_V2-01064c6d.pth",
    "raft_small_C_T_V2-01064c6d.pth",
    "01064c6d",
    3_821 << 10,
    "BSD-3-Clause",
)

_LAION = "https://github.com/LAION-AI/aesthetic-predictor/raw/main/"


_ALL = (
    Implementation(
        "text",
        "fast",
        "curation.scorers.text.fast_text:FastTextArea",
        (packaged.PP_OCR_DETECTOR, packaged.PP_OCR_RECOGNIZER),
        "PP-OCRv6 small detector at 384x216, small print at 768x432; its recognizer confirms large boxes",
        batched=False,
        gpu=False,
    ),
    Implementation(
        "text",
        "craft",
        "curation.scorers.text.text_area:CraftTextArea",
        (_published.CRAFT, packaged.PP_OCR_DETECTOR),
        "CRAFT (Baek et al. 2019), EasyOCR's weights, on frames in which PP-OCR sees text",
        batched=False,
    ),
    Implementation(
        "text",
        "craft_all",
        "curation.scorers.text.text_area:CraftTextArea",
        (_published.CRAFT,),
        "CRAFT on every frame: finds more of faint text, many times the cost",
        batched=False,
    ),
    Implementation(
        "text",
        "ppocr",
        "curation.scorers.text.text_area:PPOCRTextArea",
        (packaged.PP_OCR_DETECTOR,),
        "PP-OCRv6 small detector",
        batched=False,
        gpu=False,
    ),
    Implementation(
        "flow",
        "raft_large",
        "curation.scorers.learned_flow.raft:RaftMotion",
        (
            UrlWeights(
                "https://download.pytorch.org/models/raft_large_C_T_SKHT_V2-ff5fadd5.pth",
                "raft_large_C_T_SKHT_V2-ff5fadd5.pth",
                "ff5fadd5",
                20_129 << 10,
                "BSD-3-Clause",
            ),
        ),
        "RAFT (Teed and Deng 2020), torchvision's large model",
        options={"size": "large"},
    ),
    Implementation(
        "flow",
        "raft_small",
        "curation.scorers.learned_flow.raft:RaftMotion",
        (_RAFT_SMALL,),
        "RAFT, torchvision's small model",
        options={"size": "small"},
    ),
    Implementation(
        "flow",
        "farneback_torch",
        "curation.scorers.motion.farneback_torch:FarnebackTorchMotion",
        (),
        "Farneback as torch code, for a GPU: the flow of motion.coarse, not a learned one",
    ),
    Implementation(
        "flow",
        "raft_small_400",
        "curation.scorers.learned_flow.raft:RaftMotion",
        (_RAFT_SMALL,),
        "RAFT, torchvision's small model at 400x225, for a CPU",
        options={"size": "small", "pixels": 400 * 225},
    ),
    Implementation(
        "flow",
        "dis",
        "curation.scorers.motion.dis_flow:DisMotion",
        (),
        "Dense Inverse Search (Kroeger et al. 2016), OpenCV's, for a CPU",
        gpu=False,
    ),
    Implementation(
        "similarity",
        "clip_vit_b32_openai",
        "curation.scorers.embedding.clip_embeddings:ClipSimilarity",
        (CLIP_B32,),
        "CLIP ViT-B/32 by OpenAI, through open_clip",
        options={"architecture": "ViT-B-32-quickgelu", "int8": True},
        local_files=CLIP_LOCAL,
    ),
    Implementation(
        "similarity",
        "clip_vit_l14_openai",
        "curation.scorers.embedding.clip_embeddings:ClipSimilarity",
        (
            HubWeights(
                "timm/vit_large_patch14_clip_224.openai",
                OPENAI_CLIP_FILES,
                1_710_517_724,
                "Apache-2.0",
                revision="18d0535469bb561bf468d76c1d73aa35156c922b",
                sha256="9ce2e8a8ebfff3793d7d375ad6d3c35cb9aebf3de7ace0fc7308accab7cd207e",
                file=UrlWeights(
                    "https://openaipublic.azureedge.net/clip/models/"
                    "b8cca3fd41ae0c99ba7e8951adf17d267cdb84cd88be6f7c2e0eca1737a03836/ViT-L-14.pt",
                    "openai-clip-ViT-L-14.pt",
                    "b8cca3fd41ae0c99ba7e8951adf17d267cdb84cd88be6f7c2e0eca1737a03836",
                    2 * 427_616_513,  # half precision
                    "MIT",
                ),
            ),
        ),
        "CLIP ViT-L/14 by OpenAI, through open_clip",
        options={"architecture": "ViT-L-14-quickgelu", "int8": True},
        local_files=CLIP_LOCAL,
    ),
    Implementation(
        "similarity",
        "clip_vit_h14_laion2b",
        "curation.scorers.embedding.clip_embeddings:ClipSimilarity",
        (
            HubWeights(
                "laion/CLIP-ViT-H-14-laion2B-s32B-b79K",
                CLIP_FILES,
                4 * 986_109_441,
                "MIT",
                revision="1c2b8495b28150b8a4922ee1c8edee224c284c0c",
            ),
        ),
        "CLIP ViT-H/14 by LAION, through open_clip",
        options={"architecture": "ViT-H-14"},
        local_files=CLIP_LOCAL,
    ),
    Implementation(
        "similarity",
        "siglip2_b16",
        "curation.scorers.embedding.siglip:Siglip",
        (
            HubWeights(
                "google/siglip2-base-patch16-224",
                ("config.json", "tokenizer.json", "model.safetensors"),
                1_500_800_904,
                "Apache-2.0",
                revision="75de2d55ec2d0b4efc50b3e9ad70dba96a7b2fa2",
                sha256="612923381c76ec5a9bed335d1c48827e3f2e506ac31b044b63b2031fadee6a0b",
            ),
        ),
        "SigLIP 2 ViT-B/16 by Google: the best of these for search and concepts on a CPU",
        options={"int8": True},
        local_files=("config.json", "tokenizer.json"),
    ),
    Implementation(
        "aesthetic",
        "laion_linear_vit_l14",
        "curation.scorers.aesthetic:LaionAesthetic",
        (
            UrlWeights(
                f"{_LAION}sa_0_4_vit_l_14_linear.pth",
                "sa_0_4_vit_l_14_linear.pth",
                "2cd4e60f4f24ae3bcd57b847b13c1f3ba27edc28cc1a7f9ce74ee9f421243cba",
                4_071,
                "MIT",
            ),
        ),
        "LAION's linear aesthetic head on CLIP ViT-L/14 embeddings",
        works_on=("clip_vit_l14_openai",),
        batched=False,
        gpu=False,
    ),
    Implementation(
        "aesthetic",
        "laion_linear_vit_b32",
        "curation.scorers.aesthetic:LaionAesthetic",
        (
            UrlWeights(
                f"{_LAION}sa_0_4_vit_b_32_linear.pth",
                "sa_0_4_vit_b_32_linear.pth",
                "c7b14cead230694acc7b9447974d3cad78003c72da032e402a303b6c2429e85f",
                3_047,
                "MIT",
            ),
        ),
        "LAION's linear aesthetic head on CLIP ViT-B/32 embeddings",
        works_on=("clip_vit_b32_openai",),
        batched=False,
        gpu=False,
    ),
    Implementation(
        "aesthetic",
        "laion_mlp_vit_l14",
        "curation.scorers.aesthetic:LaionAesthetic",
        (
            UrlWeights(
                "https://github.com/christophschuhmann/improved-aesthetic-predictor/raw/main/"
                "sac%2Blogos%2Bava1-l14-linearMSE.pth",
                "sac+logos+ava1-l14-linearMSE.pth",
                "21dd590f3ccdc646f0d53120778b296013b096a035a2718c9cb0d511bff0f1e0",
                3_714_759,
                "Apache-2.0",
            ),
        ),
        "LAION's improved aesthetic head (MLP) on CLIP ViT-L/14 embeddings",
        works_on=("clip_vit_l14_openai",),
        batched=False,
        gpu=False,
    ),
    *(
        Implementation(
            role,
            name,
            "curation.scorers.niqe.measure:LiveNiqe",
            (packaged.LIVE_NIQE,),
            "NIQE with its authors' parameters (lower is better)",
            batched=False,
            gpu=False,
        )
        for role, name in (("quality", "niqe"), ("quality", "live_niqe"), ("aesthetic", "live_niqe"))
    ),
    Implementation(
        "nsfw",
        "open_nsfw",
        "curation.scorers.nsfw:OpenNsfw",
        (packaged.OPEN_NSFW,),
        "Yahoo's Open-NSFW (ResNet-50, 2016)",
        gpu=False,
    ),
    Implementation(
        "nsfw",
        "falconsai_vit",
        "curation.scorers.nsfw:_Classifier",
        (
            HubWeights(
                "Falconsai/nsfw_image_detection",
                ("config.json", "preprocessor_config.json", "model.safetensors"),
                343_223_968,
                "Apache-2.0",
                revision="96cb0d0342c7afb80cab76ecc58b265fa44da256",
                sha256="97b2ce64ec146884b37f98ee7944ca4891aa72f6827dc0cb10684a1cbecd5830",
            ),
        ),
        "Falconsai's ViT-B/16 classifier",
        local_files=MODEL_FILES,
    ),
    Implementation(
        "faces",
        "yunet",
        "curation.scorers.faces:YuNet",
        (_YUNET,),
        "OpenCV's YuNet (2023)",
        batched=False,
        gpu=False,
    ),
    *CAPTION_MODELS,
    *AUDIO_MODELS,
)

IMPLEMENTATIONS: dict[str, dict[str, Implementation]] = {
    role: {each.name: each for each in _ALL if each.role == role} for role in ROLES
}

PROFILES: dict[str, dict[str, str]] = {
    "offline": {
        "text": "fast",
        "flow": "dis",
        "similarity": "clip_vit_b32_openai",
        "aesthetic": "live_niqe",
        "nsfw": "open_nsfw",
        "caption_merge": "smollm2_135m_bf16",
    },
    "paper": {
        "text": "craft",
        "flow": "raft_large",
        "similarity": "clip_vit_l14_openai",
        "aesthetic": "laion_linear_vit_l14",
        "nsfw": "open_nsfw",
        "caption_spatial": "coca_vit_l14",
        "caption_temporal": "videoblip_opt_2_7b",
        "caption_merge": "qwen2_5_1_5b",
    },
    "small": {
        "text": "fast",
        "flow": "dis",
        "similarity": "clip_vit_b32_openai",
        "aesthetic": "laion_linear_vit_b32",
        "quality": "niqe",
        "caption_spatial": "smolvlm2_500m_cautious",
        "caption_temporal": "smolvlm2_500m_cautious",
        "caption_merge": "clip_select",
    },
    "large": {
        "text": "fast",
        "flow": "raft_large",
        "similarity": "clip_vit_l14_openai",
        "aesthetic": "laion_linear_vit_l14",
        "caption_short": "qwen3_vl_8b",
        "caption_long": "qwen3_vl_8b",
    },
}

SEARCH_MODEL = "siglip2_b16"
"""The `similarity` model for search and concepts in a dataset that has no embeddings.

Chosen by tests/benchmarks/similarity/concepts.py.
"""

CHECK_MODEL = replace(IMPLEMENTATIONS["similarity"]["clip_vit_b32_openai"], loads="curation.scorers.checks:CheckModel")
"""The model of `scores.checks`. Its weights, and so its name and role, are those of the CLIP that its heads read."""

SUCCESSORS = {"nsfw": ("open_nsfw", "falconsai_vit")}
"""By role: a model that only a third-party package offers in a form we can verify, and the published one that profiles
take where that package is not installed."""

NO_MODEL: dict[str, dict[str, str]] = {
    profile: {
        role: f"profile {profile} has none; set models.roles.{role} to one of: {', '.join(IMPLEMENTATIONS[role])}"
        for role in ROLES
        if role not in chosen
    }
    for profile, chosen in PROFILES.items()
}
NO_MODEL["offline"] |= dict.fromkeys(("caption_spatial", "caption_temporal"), "use profile small for captions on a CPU")
