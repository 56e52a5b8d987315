"""Takes the place of `examples/*/model_training/train.py`, which DiffSynth-Studio's package lacks.

The export's `train.sh` starts it. The parser, the dataset and the training loop are the package's, and get the
settings that those examples give them.
"""

import argparse

import accelerate
import numpy as np
import samples
import tiny_wan
import torch
from diffsynth import diffusion
from diffsynth.core import UnifiedDataset
from diffsynth.core.data.operators import LoadAudioWithTorchaudio, ToAbsolutePath

H3_TIMING = {"time_division_factor": 17, "time_division_remainder": 5, "frame_rate": 24, "fix_frame_rate": True}
H3_SIZES = {"height_division_factor": 32, "width_division_factor": 32}


def open_dataset(flags):
    folder = flags.dataset_base_path
    limits = {name: getattr(flags, name) for name in ("max_pixels", "height", "width", "num_frames")}
    audio = {}
    if "minimax_h3" in __file__:
        limits |= H3_TIMING | H3_SIZES
        audio["input_audio"] = ToAbsolutePath(folder) >> LoadAudioWithTorchaudio(flags.num_frames, **H3_TIMING)
    video = UnifiedDataset.default_video_operator(folder, **limits)
    keys = flags.data_file_keys.split(",")
    return UnifiedDataset(folder, flags.dataset_metadata_path, flags.dataset_repeat, keys, video, audio)


def read(dataset):
    for sample in torch.utils.data.DataLoader(dataset, batch_size=None):
        audio_s = None
        if sample.get("input_audio"):
            waveform, rate = sample["input_audio"]
            audio_s = waveform.shape[-1] / rate
        samples.record(samples.describe(np.stack(sample["video"])), sample["prompt"], audio_s)


def tiny_pipeline():
    from diffsynth.models.wan_video_vae import VideoVAE_
    from diffsynth.pipelines import wan_video

    width = tiny_wan.TEXT_WIDTH
    tiny_wan.tokenizer().save_pretrained(tiny_wan.FOLDER)
    pipe = wan_video.WanVideoPipeline("cpu", torch.float32)
    pipe.tokenizer = wan_video.HuggingfaceTokenizer(tiny_wan.FOLDER, seq_len=64)
    pipe.text_encoder = wan_video.WanTextEncoder(len(tiny_wan.PIECES), width, width, width, num_heads=1, num_layers=1)
    pipe.vae = wan_video.WanVideoVAE()
    pipe.vae.model = VideoVAE_(dim=2, num_res_blocks=1)
    widths = {"dim": 24, "in_dim": 16, "out_dim": 16, "ffn_dim": 16, "freq_dim": 16, "text_dim": width}
    pipe.dit = wan_video.WanModel(
        **widths, eps=1e-6, patch_size=(1, 2, 2), num_heads=1, num_layers=1, has_image_input=False
    )
    return pipe


class TinyLora(diffusion.DiffusionTrainingModule):
    def __init__(self):
        super().__init__()
        self.pipe = tiny_pipeline()
        self.switch_pipe_to_training_mode(self.pipe, lora_base_model="dit", lora_target_modules="q,v", lora_rank=2)

    def forward(self, sample):
        frames = sample["video"]
        video = {"input_video": frames, "width": frames[0].width, "height": frames[0].height, "num_frames": len(frames)}
        shared = video | {"cfg_scale": 1, "cfg_merge": False, "rand_device": "cpu"}
        positive, negative = {"prompt": sample["prompt"]}, {}
        for unit in self.pipe.units:
            shared, positive, negative = self.pipe.unit_runner(unit, self.pipe, shared, positive, negative)
        return diffusion.FlowMatchSFTLoss(self.pipe, **shared, **positive)


if __name__ == "__main__":
    parser = diffusion.add_video_size_config(diffusion.add_general_config(argparse.ArgumentParser()))
    parser.add_argument("action", choices=["read", "train"])
    flags = parser.parse_args()
    if flags.action == "read":
        read(open_dataset(flags))
    else:
        saver = diffusion.ModelLogger("output")
        diffusion.launch_training_task(accelerate.Accelerator(), open_dataset(flags), TinyLora(), saver, args=flags)
