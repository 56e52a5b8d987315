"""What each feature costs through the command, Python and the page: small and large, on a disk and on S3.

    python -m tests.benchmarks.jobs.features VIDEO WORK [--rows curate find] [--sizes small] [--places disk]

WORK keeps the inputs, so the table can be measured in pieces. `curate` gets different pieces of VIDEO, 3 s long at
320x180: ten, or --videos. The other rows work on a fresh copy of a dataset, in their order: ten such videos with
embeddings, or these and --clips more from `grown_dataset`. Only the ten can be exported or scored.
--edits gives the copy so many caption edits first, one by one.
S3 is a SeaweedFS server that answers 30 ms late and shares the CPUs. Its CPU time, with that of the delay, is apart.

A command or a Python program is timed with its start. CPU time is that of all its processes, and memory that of the
first, which is a job's driver. A page is timed in Chromium, from the request or the key until the answer is drawn with
its visible images; its CPU time and memory are the dashboard's. The first screen counts from the command's start.

The floor of `curate` decodes each video once, in one process. That of the others starts Python and reads the tables
without their vectors. Other load hides waiting, so run it on idle CPUs.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import uuid
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import cycle, product
from pathlib import Path

import av
import fsspec
import numpy as np
import psutil
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.journal import CAPTION, Edits
from pipelines.catalog.transaction import transaction
from tests.benchmarks.harness import new_parser, of_command, peak_gib, print_table, timed
from tests.benchmarks.large_datasets.grown_dataset import grow
from tests.benchmarks.pages import visit
from tests.object_store import KEYS, counting, running_server

FOR_TRAINER = "--for folder --caption none --trigger x"
ROWS = {
    # name: the command, and the same in Python
    "curate": ("curate {videos} -o {out} {changes}", "clipmill.curate(videos, out, **spec)"),
    "resume": ("curate --add -o {data}", "clipmill.curate([], data, add=True)"),
    "decide": ("decide {data} --preset finetune --name tier", "clipmill.open(data).decide('finetune', 'tier')"),
    "diff": ("diff {data} default own", None),
    "report": ("report {data}", None),
    "browse": (
        "browse {data} --where sharpness>0.5 --sort=-motion.coarse",
        "list(clipmill.open(data).where('sharpness>0.5').sort('motion.coarse', descending=True)[:20])",
    ),
    "find": ("find {data} bird", "list(clipmill.open(data).search('bird')[:20])"),
    "find-like": ("find {data} --like {clip}", None),
    "concept": ("concept {data} bird --text bird", "clipmill.open(data).concept('bird', 'bird')"),
    "drop": ("edit drop {data} {clip}", "clipmill.open(data).where(f'clip_id={clip}').drop()"),
    "caption": ("edit caption {data} {clip} bird", "clipmill.open(data).set_captions({clip: 'bird'})"),
    "marks": ("marks {data}", None),
    "shards": ("export {data} --decision own", "clipmill.open(data, 'own').write_shards()"),
    "trainer": (
        f"export {{data}} --decision own {FOR_TRAINER} -o {{out}}",
        "clipmill.open(data, 'own').export(out, caption='none', trigger='x')",
    ),
    "verify": ("verify {data}", None),
    "join": ("join {data} {ratings}", "import pyarrow.parquet as pq; clipmill.open(data).join(pq.read_table(ratings))"),
    "score": (
        "score {data} --decision own --set models.roles.speech=silero_vad",
        "clipmill.score(data, decision='own', models={'roles': {'speech': 'silero_vad'}})",
    ),
    "add": ("curate {another} --add -o {data}", "clipmill.curate(another, data, add=True)"),
    "remove": ("remove {data} {unwanted} --yes", "clipmill.remove(data, unwanted)"),
    "prune": ("prune {data} most --yes", "clipmill.prune(data, 'most')"),
    "merge": ("merge {data} -o {out}", "clipmill.merge(data, out)"),
}
DECODING = """
import av, fsspec
fs, folder = fsspec.url_to_fs(videos)
for data in fs.cat(fs.ls(folder)).values():
    with av.open(io.BytesIO(data)) as video:
        for frame in video.decode(video=0):
            pass
"""
READING = """
import fsspec, pyarrow.parquet as pq
fs, root = fsspec.url_to_fs(data)
for path in fs.ls(f"{root}/clips") + fs.ls(f"{root}/sources"):
    file = pq.ParquetFile(fs.open(path), pre_buffer=True)
    file.read([each.name for each in file.schema_arrow if not each.type.num_fields])
"""
PIECES, PIECE_S = 10, 3


def write_videos(video, folder, number):
    """Some pieces are encoded. The others differ from these in a trailing box, which gives them other ids and sizes."""
    with av.open(video) as opened:
        step_s = (opened.duration / av.time_base - PIECE_S) / PIECES
    folder.mkdir(parents=True)
    for index in range(number):
        path = folder / f"{index:05d}.mp4"
        if index < PIECES:
            piece = ["-ss", str(index * step_s), "-t", str(PIECE_S), "-i", video, "-an", "-vf", "fps=15,scale=320:180"]
            subprocess.run(["ffmpeg", "-nostdin", "-v", "error", *piece, "-preset", "veryfast", path], check=True)
        else:
            box = (8 + index).to_bytes(4) + b"free" + bytes(index)
            path.write_bytes((folder / f"{index % PIECES:05d}.mp4").read_bytes() + box)


class Inputs:
    """Makes each folder of WORK when it is first needed."""

    def __init__(self, video, work):
        self.video, self.work = video, work

    def videos(self, number):
        if not (folder := self.work / f"videos-{number}").exists():
            write_videos(self.video, folder, number)
        return folder

    def dataset(self, clips):
        """Return a dataset with so many grown clips, and what the rows name in it."""
        root, noted = self.work / f"dataset-{clips}", self.work / f"dataset-{clips}.json"
        if not noted.exists():
            shutil.rmtree(root, ignore_errors=True)
            if clips:
                grow(self.dataset(0)[0], root, clips)
                of_command("curate", "--add", "-o", root)
            else:
                of_command("curate", self.videos(PIECES), "-o", root, "--profile", "offline")
            noted.write_text(json.dumps(self._prepared(root)))
        return root, json.loads(noted.read_text())

    def edited(self, root, number):
        if not (folder := Path(f"{root}-edits-{number}")).exists():
            dataset = Dataset(shutil.copytree(root, f"{folder}.unfinished", copy_function=os.link))
            edits, clips = Edits(dataset), dataset.clips(["clip_id"])["clip_id"].to_pylist()
            with transaction(dataset):
                for index, clip in zip(range(number), cycle(clips)):
                    edits.commit("edit caption", partial(dict, {(CAPTION, clip): f"Caption number {index}."}))
            dataset.storage.local().rename(folder)
        return folder

    def _prepared(self, root):
        clips = pq.read_table(root / "clips", columns=["clip_id", "source_uri", "duplicate_of"])
        originals = clips["duplicate_of"].drop_null().combine_chunks()
        has_copy = pc.field("duplicate_of").is_valid() | pc.field("clip_id").isin(originals)
        uris, copied = clips["source_uri"].to_pylist(), set(clips.filter(has_copy)["source_uri"].to_pylist())
        first, last = uris[0], next((uri for uri in reversed(uris) if uri not in copied), uris[-1])
        for name, rule in {"own": {"matches": [f"{self.videos(PIECES)}/*"]}, "most": {"not_in": [first]}}.items():
            (self.work / "rules.yaml").write_text(json.dumps({"extends": "none", "rules": {"source_uri": rule}}))
            of_command("decide", root, "--rules", self.work / "rules.yaml", "--name", name)
        ratings = f"{root}-ratings.parquet"
        pq.write_table(pa.table({"clip_id": clips["clip_id"], "rating": np.random.rand(len(clips))}), ratings)
        with_clips = next(Path(uri) for uri in uris if Path(uri).parent == self.videos(PIECES))
        another = self.videos(2 * PIECES) / f"{PIECES + int(with_clips.stem):05d}.mp4"
        return {"clip": clips["clip_id"][0].as_py(), "unwanted": last, "ratings": ratings, "another": str(another)}


class Disk:
    """A place for copies of the inputs, which also counts what they cost it."""

    def __init__(self, root):
        self.root, self.requests = root, []

    def new(self):
        return f"{self.root}/{uuid.uuid4().hex[:8]}/data"

    def copy(self, folder):
        return shutil.copytree(folder, self.new(), copy_function=os.link)

    def cpu_s(self):
        return 0.0


class Store(Disk):
    def __init__(self, direct, requests):
        self.root, self.requests = "s3://bench", requests
        self.fs = fsspec.filesystem("s3", endpoint_url=direct)
        self.fs.mkdir("bench")
        self.server = next(each for each in psutil.Process().children() if each.name() == "weed")

    def copy(self, folder):
        self.fs.put(str(folder), url := self.new(), recursive=True)
        return url

    def cpu_s(self):
        """With that of the relay's threads in this process."""
        return sum(self.server.cpu_times()[:2]) + time.process_time() - time.thread_time()


@contextmanager
def opened_place(name, work, delay_s):
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=work))
        if name == "disk":
            yield Disk(folder)
            return
        direct = stack.enter_context(running_server(Path(folder)))
        endpoint, requests = stack.enter_context(counting(direct, delay_s))
        os.environ.update(KEYS, AWS_DEFAULT_REGION="us-east-1", AWS_ENDPOINT_URL=endpoint)
        yield Store(direct, requests)


def of_program(words, place):
    """Run a program, and return its `visit.Cost`."""
    place.requests.clear()
    server_before_s, peak = place.cpu_s(), 0.0
    with tempfile.TemporaryFile() as errors:
        with timed() as cost:
            began_s = time.process_time()
            process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=errors)
            while process.poll() is None:
                with suppress(OSError, IndexError):  # it is ending
                    peak = peak_gib(process.pid)
                time.sleep(0.02)
            own_s = time.process_time() - began_s
        if process.returncode:
            errors.seek(0)
            raise SystemExit(f"{shlex.join(words)} failed:\n{errors.read().decode()}")
    return visit.Cost(cost.wall_s, cost.cpu_s - own_s, len(place.requests), place.cpu_s() - server_before_s, peak)


def python(code, values):
    return [sys.executable, "-c", f"import io, clipmill; globals().update({values!r})\n{code}"]


def costs(asked, inputs, size, place, way):
    """Yield the name and the cost of each row that can be reached in this way. A floor comes before its rows."""
    rows = [name for name, (_, code) in ROWS.items() if name in asked.rows and (way == "command" or code)]

    def run(name, values):
        values = values | {"out": place.new()}
        if way == "python":
            return of_program(python(ROWS[name][1], values), place)
        line = ROWS[name][0].format(**{key: shlex.quote(str(value)) for key, value in values.items()}, changes=changes)
        return of_program([str(Path(sys.executable).with_name("clipmill")), *shlex.split(line)], place)

    changes, spec = "", {}
    if asked.off:
        changes = " ".join(["--preset none", *(f"--set scores.{score}=off" for score in asked.off)])
        spec = {"preset": "none", "scores": dict.fromkeys(asked.off, "off")}
    if "curate" in rows and way != "page":
        values = {"videos": place.copy(inputs.videos(asked.videos if size == "large" else PIECES)), "spec": spec}
        yield "floor", of_program(python(DECODING, values), place)
        yield "curate", run("curate", values)
    rows = [name for name in (visit.STEPS if way == "page" else rows) if name in asked.rows and name != "curate"]
    if rows:
        root, values = inputs.dataset(asked.clips if size == "large" else 0)
        values["data"] = place.copy(inputs.edited(root, asked.edits) if asked.edits else root)
        yield "floor", of_program(python(READING, values), place)
        if way == "page":
            yield from visit.costs(values["data"], rows, place)
        else:
            yield from ((name, run(name, values)) for name in rows)


def table(asked):
    inputs = Inputs(asked.video, asked.work.resolve())
    inputs.work.mkdir(exist_ok=True)
    for where in asked.places:
        with opened_place(where, inputs.work, asked.delay_ms / 1000) as place:
            for size, way in product(asked.sizes, asked.ways):
                for name, cost in costs(asked, inputs, size, place, way):
                    if name == "floor":
                        floor_s = cost.wall_s
                    times = (f"{each:.2f}" for each in (cost.wall_s, cost.cpu_s, cost.server_s))
                    others = cost.requests, round(1024 * cost.peak_gib), f"{cost.wall_s / floor_s:.1f}"
                    yield name, way, size, where, *times, *others, f"{os.getloadavg()[0]:.1f}"
                    if asked.requests and name != "floor":
                        print(*Counter(map(purpose, place.requests)).most_common(), flush=True)


def purpose(request):
    """Tell from a request's method and target what it is for."""
    if "list-type" in request:
        return "listing"
    if ".lease" in request:
        return "lease"
    if ".attempts-" in request:
        return "check" if request.startswith("HEAD") else "staging"
    return "read" if request.startswith(("GET", "HEAD")) else "change"


def main():
    parser = new_parser(__doc__)
    parser.add_argument("video", type=Path)
    parser.add_argument("work", type=Path)
    choices = {
        "rows": list(dict.fromkeys([*ROWS, *visit.STEPS])),
        "ways": ["command", "python", "page"],
        "sizes": ["small", "large"],
        "places": ["disk", "s3"],
    }
    for name, every in choices.items():
        parser.add_argument(f"--{name}", nargs="+", choices=every, default=every)
    parser.add_argument("--videos", type=int, default=1000)
    parser.add_argument("--clips", type=int, default=100_000)
    parser.add_argument("--edits", type=int, default=0)
    parser.add_argument("--off", nargs="+", choices=["text", "motion"], help="curate without filters and these scores")
    parser.add_argument("--delay-ms", type=float, default=30)
    parser.add_argument("--requests", action="store_true", help="count each row's by their purpose")
    header = ["row", "way", "size", "place", "wall s", "CPU s", "server's s", "requests", "MiB", "floors", "load"]
    print_table(header, table(parser.parse_args()))


if __name__ == "__main__":
    main()
