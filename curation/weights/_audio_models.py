"""The implementations of the roles that listen to a clip."""

from curation.weights._implementation import MODEL_FILES, TRANSFORMERS_FILES, Implementation
from curation.weights.packaged import PackagedWeights
from curation.weights.remote import HubWeights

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
