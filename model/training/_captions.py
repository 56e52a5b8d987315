"""Encode a stage's captions before its network comes to the device, where the text encoder would not fit beside it."""

import itertools
import logging
import zlib

import torch.distributed as dist

from model.training._groups import Ranks
from model.training._output import output_folder
from model.training.family import Family
from model.training.run_file.config import StageConfig, TrainConfig
from model.training.stage_data.caption_cache import CaptionCache, ClipText, most_texts, stage_texts
from model.training.stage_data.samples import StageData
from model.training.step.encoding import dtype_of
from model.training.validation import clips_to_sample, own_prompts

log = logging.getLogger("clipmill.train")


def encode_captions(config: TrainConfig, stage: StageConfig, family: Family, data: StageData, ranks: Ranks) -> None:
    """Fill the run's cache, each rank with its part. With too many captions, keep the encoder on the device instead.

    Raises:
        DataError: a caption cannot be read.
        OSError: the cache cannot be written.
    """
    assert family.cached_text_encoder is not None
    saving, dtype = config.saving, dtype_of(config.compute.frozen_precision)
    if most_texts(data) > config.compute.cached_captions:
        log.info("%s: more captions than compute.cached_captions, so the text encoder stays loaded", stage.name)
        family.cached_text_encoder.keep_on(ranks.device, dtype)
        return
    prompts, sampled = [], []
    if saving.validate_every:
        negative = saving.validation_negative_prompt
        prompts = [family.negative_prompt if negative is None else negative, *own_prompts(saving, stage)]
        sampled = [clips_to_sample(config.data, stage, data)]
    texts = itertools.chain(stage_texts(data, sampled), (("", prompt) for prompt in prompts))
    mine = []
    for clip, text in texts:
        if zlib.crc32(text.encode(errors="replace")) % ranks.world == ranks.rank:
            mine.append(ClipText(clip, text))
    cache = CaptionCache(output_folder(config.output))
    family.cached_text_encoder.store(mine, cache, ranks.device, dtype)
    dist.barrier(ranks.control)
    cache.refresh()
