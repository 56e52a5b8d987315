"""The trainers that the export writes for."""

from pipelines.trainers.formats import (
    ai_toolkit,
    diffsynth,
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
    for module in (diffusion_pipe, musubi_tuner, simpletuner, ltx, finetrainers, ai_toolkit, diffsynth, folder)
}
