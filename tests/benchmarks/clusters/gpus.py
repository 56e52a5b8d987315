"""The throughput of a job on GPUs as a fraction of the optimum, on a real Ray whose models sleep.

    python -m tests.benchmarks.clusters.gpus paper 8 short --release 215dd8e --ray-data

Profiles, clusters and videos are those of `gpu_costs`, with all costs scaled so that the optimum is --rate clips a
second. Models on one card divide its time. In the cluster `unlike`, the last node is away for the second of three
periods. Ray Data does not know a card's memory, so it is told that of the smallest: `autoscaling` has pools from 1 up
with GPU fractions by memory. `tuned` has one actor with all models on every card if they fit, which can reach the
optimum; else the cards are divided between the captioner and the other models, as their costs suggest. With --bad-gpu,
one GPU fails every call, and the optimum is that of the others. Left out: real kernels, the size of frames, the network
and storage.

`paper 8 long` needs `--warm-up 160 --seconds 300`, because the default window includes the end of its warm-up.
"""

import math
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import replace
from itertools import islice
from pathlib import Path
from unittest.mock import patch

import pyarrow as pa
import ray

from curation.scoring.plan import Task
from pipelines.catalog.dataset import Dataset
from pipelines.job.execution.workplace import Work, Workplace
from pipelines.job.status.live import Progress
from pipelines.spec import parse_spec
from tests.benchmarks.clusters import sleeping_models
from tests.benchmarks.clusters.cluster import SMALL_NODE, nodes
from tests.benchmarks.clusters.gpu_costs import PROFILES, READ_S, Model, Node, cluster, optimum, rate, videos
from tests.benchmarks.harness import new_parser

ROOT = Path(__file__).parents[3]
_SCALED = ("a", "b", "prepare_s", "load_s")
_STORE = {"object_store_memory": 1 << 30}
_SHOW_EVERY_S = 60
# Costs are scaled to one rate, so batches and loads take longer on more GPUs.
_WARM_UP_S = {"1": 30, "2": 45, "8": 100, "8x24": 100, "mixed": 100, "unlike": 100}
_WINDOW_S = {"1": 90, "2": 150, "8": 150, "8x24": 150, "mixed": 150, "unlike": 150}


def join(ray_cluster, node: Node, name: str):
    os.environ.update(SLEEPING_NODE=name, SLEEPING_GPUS=str(node.gpus))
    os.environ.update(SLEEPING_GB=str(node.card_gb), SLEEPING_SPEED=str(node.speed))
    return ray_cluster.add_node(num_cpus=node.cpus, num_gpus=node.gpus, memory=8 << 30, **SMALL_NODE | _STORE)


def with_least_memory(models: dict[str, Model]) -> AbstractContextManager:
    """A built-in captioner halves its batch on a small card, which a custom scorer has no way to declare."""
    from pipelines.job.resources import demands  # no release has it

    def footprint_of(tasks: list[Task], asked: float) -> demands.Footprint:
        model = models[tasks[0].stage]
        return demands.Footprint(model.memory_gb, model.least_gb or model.memory_gb, asked)

    return patch.object(demands, "footprint_of", footprint_of)


def run_job(models: dict[str, Model], feed: Iterator, folder: str, *_: object) -> Iterator:
    spec = parse_spec({"input": {"uris": [folder]}, "output": f"{folder}/out"}, "benchmark")
    scorers = [sleeping_models.SleepingScorer(name, model._asdict(), folder) for name, model in models.items()]
    tasks = [Task(each, each.columns, {}) for each in scorers]
    work = Work((sleeping_models.Reader, ()), tasks, (), (sleeping_models.Writer, (folder,)))
    items = ((name, pa.Table.from_pylist([{"uri": name} | video._asdict()])) for name, video in feed)
    progress, shown_at = Progress(), 0.0
    with Workplace(spec, None, Dataset(spec.output), progress) as place:
        for event in place.run(work, items, 10**6, math.inf):
            if hasattr(progress, "usage") and progress.elapsed_s - shown_at > _SHOW_EVERY_S:
                shown_at = progress.elapsed_s
                print(f"after {shown_at:.0f} s", *progress.usage.recent().lines(), sep="\n", file=sys.stderr)
            yield event


def run_ray_data(models: dict[str, Model], feed: Iterator, folder: str, system: str, there: list[Node]) -> Iterator:
    context = ray.data.DataContext.get_current()
    context.enable_progress_bars, context.target_min_block_size, context.target_max_block_size = False, 0, 16 * 110_000
    rows = [{"segments": list(video.segments), "read_s": video.read_s} for _, video in islice(feed, 4000)]
    per_block = 16 if len(rows[0]["segments"]) == 1 else 1
    blocks = [pa.Table.from_pylist(rows[start : start + per_block]) for start in range(0, len(rows), per_block)]
    graph = ray.data.from_arrow(blocks[:250]).map_batches(sleeping_models.read_rows, batch_size=None)
    cards, card_gb = sum(node.gpus for node in there), min(node.card_gb for node in there if node.gpus)
    if system != "tuned":
        stages = [([model], None) for model in models.values()]
    elif sum(model.memory_gb for model in models.values()) <= card_gb:
        stages = [(list(models.values()), cards)]
    else:
        cheap, captioner = [model for name, model in models.items() if name != "captions"], models["captions"]
        cheap_s = sum(model.clip_s for model in cheap)
        best = max(range(1, cards), key=lambda number: min(number / cheap_s, (cards - number) / captioner.clip_s))
        stages = [(cheap, best), ([captioner], cards - best)]
    for stage, actors in stages:
        if actors:
            graph = graph.repartition(target_num_rows_per_block=stage[0].batch, strict=True)  # so that batches are full
            pool, gpus = ray.data.ActorPoolStrategy(size=actors), 1
        else:
            pool, gpus = ray.data.ActorPoolStrategy(min_size=1), min(1, round(stage[0].memory_gb / card_gb, 2))
        graph = graph.map_batches(
            sleeping_models.SleepingRows,
            fn_constructor_args=([model._asdict() for model in stage], folder),
            compute=pool,
            num_cpus=0,
            num_gpus=gpus,
            batch_size=stage[0].batch,
            batch_format="pyarrow",
        )
    for batch in graph.iter_batches(batch_size=None, batch_format="pyarrow"):
        sleeping_models.note_stored(folder, len(batch))
        yield


@contextmanager
def running(steps: Iterator) -> Iterator[None]:
    """Take the steps of an endless job on another thread, while the block runs."""
    over = threading.Event()

    def run() -> None:
        with closing(steps):
            next(step for step in steps if over.is_set())

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def measure(options, folder: str) -> None:
    """Run one system in this process."""
    there = cluster(options.cluster)
    healthy = [replace(there[0], gpus=there[0].gpus - options.bad_gpu), *there[1:]]
    os.environ.pop("CUDA_VISIBLE_DEVICES", None)  # Ray would refuse more simulated GPUs than it lists
    os.environ["SLEEPING_BAD_GPU"] = "0" if options.bad_gpu else ""
    scale = optimum(PROFILES[options.profile], there) / options.rate
    models = {
        name: model._replace(**{key: scale * getattr(model, key) for key in _SCALED})
        for name, model in PROFILES[options.profile].items()
    }
    with nodes(0, 0) as ray_cluster, ExitStack() as job:
        *_, last = [join(ray_cluster, node, str(place)) for place, node in enumerate(there)]
        os.environ["SLEEPING_GPUS"] = "0"
        run = run_ray_data if options.system in ("autoscaling", "tuned") else run_job
        arguments = (models, videos(options.videos, scale * READ_S), folder, options.system, there)
        if options.system == "clipmill":
            job.enter_context(with_least_memory(models))
        job.enter_context(running(run(*arguments)))
        while not Path(folder, "stored").exists():
            time.sleep(1)
        found = []
        for period in range(3 if options.cluster == "unlike" else 1):
            if period == 1:
                ray_cluster.remove_node(last, allow_graceful=False)
            elif period == 2:
                join(ray_cluster, there[-1], "back")
            time.sleep(options.warm_up)
            start, cpu_s = time.time(), time.process_time()
            time.sleep(options.seconds)
            stored = [tuple(map(float, line.split())) for line in Path(folder, "stored").read_text().splitlines()]
            clips_s = rate(stored, start, time.time())
            each_ms = 1000 * (time.process_time() - cpu_s) / max(1, clips_s * options.seconds)
            best = optimum(models, healthy[:-1] if period == 1 else healthy)
            found.append(f"{clips_s / best:.0%} ({each_ms:.1f} ms of the driver's CPU time a clip)")
        print(f"{options.profile} {options.cluster} {options.videos}, {options.system}: {', '.join(found)}", flush=True)


@contextmanager
def source_of(release: str | None) -> Iterator[str]:
    """A folder for the search path, with the simulated driver and the packages of this release."""
    with tempfile.TemporaryDirectory(prefix="clipmill-") as folder:
        Path(folder, "pynvml.py").write_text(sleeping_models.NVML)
        if release:
            archive = ["git", "-C", ROOT, "archive", release, "clipmill", "curation", "model", "pipelines", "workers"]
            subprocess.run(["tar", "-x", "-C", folder], input=subprocess.check_output(archive), check=True)
        yield folder


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("profile", choices=PROFILES)
    parser.add_argument("cluster", choices=_WINDOW_S)
    parser.add_argument("videos", choices=["short", "long"])
    parser.add_argument("--release", help="a commit to compare with")
    parser.add_argument("--ray-data", action="store_true")
    parser.add_argument("--bad-gpu", action="store_true", help="on a cluster of one node")
    parser.add_argument("--rate", type=float, default=8.0)
    parser.add_argument("--warm-up", type=float, help="seconds after the first clip is stored")
    parser.add_argument("--seconds", type=float, help="that are measured")
    parser.add_argument("--system", help="run only this one, in this process")
    options = parser.parse_args()
    if options.warm_up is None:
        options.warm_up = _WARM_UP_S[options.cluster]
    options.seconds = options.seconds or _WINDOW_S[options.cluster]
    if options.system:
        measure(options, os.getcwd())
        return
    for system in [
        "clipmill",
        *filter(None, [options.release]),
        *(["autoscaling", "tuned"] if options.ray_data else []),
    ]:
        with source_of(system if system == options.release else None) as folder:
            command = [sys.executable, "-m", "tests.benchmarks.clusters.gpus", *sys.argv[1:], "--system", system]
            subprocess.run(command, cwd=folder, env=os.environ | {"PYTHONPATH": f"{folder}:{ROOT}"}, check=True)


if __name__ == "__main__":
    main()
