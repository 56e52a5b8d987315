"""The trainers that the export writes for."""

from pipelines.trainers import (
    _ai_toolkit,
    _diffsynth,
    diffusion_pipe,
    finetrainers,
    folder,
    ltx,
    musubi_tuner,
    simpletuner,
)
from pipelines.trainers.target import Trainer

TRAINERS: dict[str, Trainer] = {
    module.TRAINER.name: module.TRAINER
    for module in (diffusion_pipe, musubi_tuner, simpletuner, ltx, finetrainers, _ai_toolkit, _diffsynth, folder)
}
