"""The GPU memory that the models of `large` need besides their weights, counted on a CPU.

    python -m tests.benchmarks.scores.model_memory

It adds up the tensors that are alive at once, which leaves out CUDA's workspaces and the allocator's waste. RAFT and
CLIP run on meta tensors. Qwen3-VL-8B runs with its real widths, two layers and random weights, through the job's own
captioner; the keys and values of its other layers are added. The tokens that it reads are counted too: those of the
frames by its processor, and those of the text with SmolLM2's tokenizer in place of Qwen's.
"""

import tempfile
import weakref
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves, tree_map_only

from curation.scorers.captions import _json_answer, _vlm
from curation.scorers.captions.asking import Question, TimedFrames
from curation.scorers.captions.local import working_memory_gb
from curation.weights.implementations import IMPLEMENTATIONS
from curation.weights.registry import load
from pipelines.spec import parse_spec
from tests.benchmarks.harness import new_parser
from tests.curation import tiny_vlm

_LAYERS, _RUN_LAYERS, _KV_BYTES = 36, 2, 2 * 1024 * 2
_BATCH = 16
_SLOW = (torch.ops.aten.linear, torch.ops.aten.conv3d)  # only the size of their results matters
_CLIP = TimedFrames(np.zeros((8, 448, 796, 3), np.uint8), np.arange(8) * 0.6)


class Peak(TorchDispatchMode):
    """The most bytes of new tensors that were alive at once."""

    def __init__(self) -> None:
        super().__init__()
        self.bytes, self._alive = 0, {}

    def __torch_dispatch__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function.overloadpacket in _SLOW:
            like = function(*tree_map_only(torch.Tensor, lambda each: each.to("meta"), args), **kwargs or {})
            result = torch.zeros_like(like, device=args[0].device)
        else:
            result = function(*args, **kwargs or {})
        given = {each.untyped_storage()._cdata for each in tree_leaves(args) if isinstance(each, torch.Tensor)}
        for storage in (each.untyped_storage() for each in tree_leaves(result) if isinstance(each, torch.Tensor)):
            if storage._cdata not in given and storage._cdata not in self._alive:
                self._alive[storage._cdata] = storage.nbytes()
                weakref.finalize(storage, self._alive.pop, storage._cdata)
        self.bytes = max(self.bytes, sum(self._alive.values()))
        return result


def qwen_choices(folder: Path, read_once: bool) -> dict[str, Any]:
    roles = {role: {"weights": str(folder)} for role in ("caption_short", "caption_long")}
    models = {"profile": "large", "roles": roles, "read_once": read_once, "fields": "default" if read_once else {}}
    choices = parse_spec({"input": {"uris": ["videos"]}, "models": models}, "benchmark").choices()
    return {role: choice for role, choice in choices.items() if role.startswith(("caption_", "fields."))}


def wide_qwen(folder: Path) -> Path:
    from transformers import AutoConfig, AutoProcessor, Qwen3VLForConditionalGeneration

    config = AutoConfig.from_pretrained(tiny_vlm.qwen3_vl(folder))
    text = {"hidden_size": 4096, "intermediate_size": 12288, "num_attention_heads": 32, "num_key_value_heads": 8}
    config.text_config.update(text | {"head_dim": 128, "num_hidden_layers": _RUN_LAYERS, "initializer_range": 0.02})
    config.text_config.rope_parameters["mrope_section"] = [24, 20, 20]
    vision = {"hidden_size": 1152, "intermediate_size": 4304, "num_heads": 16, "out_hidden_size": 4096}
    config.vision_config.update(vision | {"depth": 3, "deepstack_visual_indexes": [0, 1, 2], "initializer_range": 0.02})
    Qwen3VLForConditionalGeneration._from_config(config, dtype=torch.bfloat16).save_pretrained(folder)
    processor = AutoProcessor.from_pretrained(folder)
    processor.video_processor.size = {"shortest_edge": 4096, "longest_edge": 25165824}  # as published
    processor.save_pretrained(folder)
    return folder


def captioner(folder: Path) -> None:
    from transformers import AutoTokenizer

    _vlm._dtype = lambda *_: torch.bfloat16
    words = AutoTokenizer.from_pretrained(IMPLEMENTATIONS["caption_merge"]["smollm2_135m_bf16"].weights[0].path())
    turn = len(words.encode("<|im_end|>\n<|im_start|>assistant\n"))
    opening, timestamp = len(words.encode("<|im_start|>user\n")), len(words.encode("<0.3 seconds>"))
    read = {}
    for read_once in (False, True):
        choices = qwen_choices(folder, read_once)
        models = {role.removeprefix("fields."): load(choice) for role, choice in choices.items()}
        long, questions = models["caption_long"], {key: model.question for key, model in models.items()}
        vlm = long._model
        text = vlm.chat(["video"] if read_once else ["image"] * len(_CLIP), "")
        ids = vlm.inputs([_CLIP], [text], 448, read_once)["input_ids"]
        frames = opening + int((ids != vlm.tokenizer.unk_token_id).sum()) + read_once * timestamp * len(_CLIP) // 2
        prompts = sum(len(words.encode(asked.prompt)) + turn for asked in questions.values())
        read[read_once] = frames * (1 if read_once else len(questions)) + prompts
        with Peak() as peak:
            long.answer([_CLIP], {"": Question(long.question.prompt, tokens=1)})
        tokens = frames + len(words.encode(long.question.prompt)) + turn
        clip_bytes = peak.bytes + tokens * (_LAYERS - _RUN_LAYERS) * _KV_BYTES
        stated_gb = working_memory_gb(choices["caption_long"])
        print(f"Qwen3-VL-8B, read_once {read_once}: {_BATCH * clip_bytes / 1e9:.1f} GB, stated {stated_gb:.1f} GB")
    served = frames + len(words.encode(_json_answer.prompt(questions))) + turn
    print(f"tokens read for two captions, each from images: {read[False]}")
    print(f"for two captions and the default fields, in process: {read[True]} ({read[True] / read[False]:.0%})")
    print(f"the same in one request to a server: {served} ({served / read[False]:.0%})")


@torch.no_grad()
def scorers() -> None:
    import open_clip
    from torchvision.models.optical_flow import raft_large

    with torch.device("meta"):
        raft, frames = raft_large().eval(), torch.empty(8, 3, 456, 800)
        with Peak() as peak:
            raft(frames, frames)
        print(f"RAFT, 8 pairs in float32: {peak.bytes / 1e9:.1f} GB")
        clip = open_clip.CLIP(**open_clip.get_model_config("ViT-L-14")).eval().bfloat16()
        with Peak() as peak:
            clip.encode_image(torch.empty(64, 3, 224, 224, dtype=torch.bfloat16))
        print(f"CLIP ViT-L/14, 64 frames: {peak.bytes / 1e9:.1f} GB")


def main() -> None:
    new_parser(__doc__).parse_args()
    scorers()
    with tempfile.TemporaryDirectory() as folder:
        captioner(wide_qwen(Path(folder)))


if __name__ == "__main__":
    main()
