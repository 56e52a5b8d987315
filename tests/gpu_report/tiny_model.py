"""The README's tiny model: trained, stopped by a signal, resumed, sampled and judged.

python -m tests.gpu_report.tiny_model work
"""

import shutil
import time
from pathlib import Path

import yaml

from tests.gpu_report.bench import ON_GPU, clipmill, enter_work_folder, started

_INTERRUPTED = 143


def main() -> None:
    enter_work_folder(__doc__)
    for folder in ("world", "shapes", "runs/mini"):
        shutil.rmtree(folder, ignore_errors=True)
    clipmill("world", "render", "world", *([] if ON_GPU else ["--videos", 2]))
    clipmill("curate", "world/videos.csv", "-o", "shapes", "--set", "clips.min=1s")
    run = yaml.safe_load(clipmill("train", "recipe", "shapes", "--mini"))
    if not ON_GPU:
        run["stages"] = [stage | {"steps": 3, "warmup_steps": 1} for stage in run["stages"][:2]]
        run["saving"] |= {"log_every": 1, "validate_every": 0, "held_out_every": 0}
    Path("mini.yaml").write_text(yaml.safe_dump(run))
    began = time.perf_counter()
    with started("train", "mini.yaml") as process:
        for line in process.stdout:
            if " loss " in line:
                break
        process.terminate()
        last_words = process.stdout.read().strip().splitlines()[-1:]
        if process.wait() != _INTERRUPTED:
            raise SystemExit(f"the run did not stop as asked: exit code {process.returncode}, {last_words}")
    print(*last_words)
    clipmill("train", "mini.yaml")
    print(f"trained in {time.perf_counter() - began:.0f} s")
    print(clipmill("world", "judge", "mini.yaml", *([] if ON_GPU else ["--repeats", 1])))


if __name__ == "__main__":
    main()
