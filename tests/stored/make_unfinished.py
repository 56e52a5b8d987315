"""Makes work that an upgrade interrupts: `tests/stored/unfinished/COMMIT.tar.xz`, which adds to `make_stored`'s.

python -m tests.stored.make_unfinished      # in a checkout of the release, after `make_stored`

answers.json           the clips of `edited/` as the release delivered them: smart-cut, and cropped in its shards
averages.safetensors   the averaged weights that the release exported when it resumed `run/` to its end
service/               a paused queue, and in it the run `queued` on the shards of the job `finished`
"""

import json
import re
import shutil
from pathlib import Path

import yaml
from safetensors.torch import load_file, save_file
from torch import Tensor

from curation.fetch.input_policy import InputPolicy
from pipelines.service.jobs import Jobs
from pipelines.service.runs import RunOrder
from tests.pipelines.fake_ray import FakeRay
from tests.stored.answers import of_dataset, of_shards, run
from tests.stored.list_names import release
from tests.stored.make_stored import TRAINED
from tests.stored.stored import pack, unpacked


def main() -> None:
    """Make everything, and pack it."""
    with unpacked(Path(__file__).with_name(f"{release()}.tar.xz")) as place:
        packed = place / "packed"
        (packed / "service/data").mkdir(parents=True)
        answers = {"dataset": of_dataset(place / "edited"), "shards": of_shards(place / "edited/shards/cropped")}
        (packed / "answers.json").write_text(json.dumps(answers))

        run("train", place / "run.yaml")
        save_file(trained_weights(place / "run/01-squares/model"), packed / "averages.safetensors")

        jobs = Jobs(str(place / "service/data"), FakeRay(), InputPolicy.of([str(place / "model")]))
        jobs.pause("ann")
        run_file = yaml.safe_load((place / "run.yaml").read_text())
        run_file["data"]["shards"] = ["finished/shards/default"]
        run_file["stages"][0]["steps"] = 2
        jobs.submit_run(RunOrder(yaml.safe_dump(run_file), "queued", workers="1:2"), "ann")
        for name in ("service/data/queued", "service/data/.paused"):
            shutil.move(place / name, packed / name)
        pack(packed, Path(__file__).parent / "unfinished" / f"{release()}.tar.xz")


def trained_weights(model: Path) -> dict[str, Tensor]:
    """Return those weights of a model that the stored run trains."""
    weights = load_file(model / "unet/diffusion_pytorch_model.safetensors")
    return {name: weights[name] for name in sorted(weights) if re.fullmatch(TRAINED, name)}


if __name__ == "__main__":
    main()
