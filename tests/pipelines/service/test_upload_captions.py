"""An upload destroys no caption, in whatever order its files come, and a takedown takes only the video's own."""

import io
import json
import uuid
import zlib
from itertools import permutations
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from curation.fetch.input_policy import InputPolicy
from curation.storage.storage import Storage
from pipelines.inputs._metadata import Metadata, with_sidecars
from pipelines.inputs._tree import Stored
from pipelines.inputs.folder import has_films_name
from pipelines.inputs.found import Found, Reading
from pipelines.inputs.removed import Removed, add_removed
from pipelines.inputs.upload_captions import end_upload
from pipelines.inputs.uploads import delete_uploads
from pipelines.service.jobs.manager import Jobs
from pipelines.service.uploads.receiver import Uploads
from pipelines.spec.sections import Input
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service, refused
from tests.pipelines.service.test_uploads import SPEC, begin, check, put, run_apart

pytestmark = pytest.mark.quick


def parquet(rows):
    file = io.BytesIO()
    pq.write_table(pa.Table.from_pylist(rows), file)
    return file.getvalue()


def as_csv(captions, header="file_name,caption", separator=","):
    return "\n".join([header, *(separator.join(row) for row in captions.items())]).encode()


def as_rows(captions):
    return [{"video": name, "prompt": text} for name, text in captions.items()]


LAYOUTS = {
    "csv": lambda captions: {"metadata.csv": as_csv(captions)},
    "other columns": lambda captions: {"metadata.csv": as_csv(captions, "video;text", ";")},
    "utf-16": lambda captions: {"metadata.tsv": as_csv(captions, "path\tcaption", "\t").decode().encode("utf-16")},
    "excel's text": lambda captions: {"Book1.txt": as_csv(captions, "file\tcaption", "\t").decode().encode("utf-16")},
    "text without header": lambda captions: {"captions.txt": as_csv(captions, "", "\t")},
    "no suffixes": lambda captions: {"metadata.csv": as_csv({name[:-4]: text for name, text in captions.items()})},
    "jsonl": lambda captions: {"metadata.jsonl": "\n".join(map(json.dumps, as_rows(captions))).encode()},
    "parquet": lambda captions: {"metadata.parquet": parquet(as_rows(captions))},
    "json": lambda captions: {"dataset.json": json.dumps(as_rows(captions)).encode()},
    "mapping": lambda captions: {"captions.json": json.dumps(captions).encode()},
    "mapping of any name": lambda captions: {"mine.json": json.dumps(captions).encode()},
    "lines": lambda captions: {
        "prompts.txt": "\n".join(captions.values()).encode(),
        "videos.txt": "\n".join(captions).encode(),
    },
    "sidecars": lambda captions: {f"{name[:-4]}.txt": text.encode() for name, text in captions.items()},
    "apart": lambda captions: {f"metas/{name[:-4]}.txt": text.encode() for name, text in captions.items()},
}
every_layout = pytest.mark.parametrize("layout", LAYOUTS.values(), ids=LAYOUTS)


def described(folder: Path) -> dict[str, dict]:
    """End the upload as queueing does, and return what a job would read about each video."""
    end_upload(Storage(folder.parent))
    reading = Reading(Input(uris=[str(folder)]), lambda _: None)
    videos = [Found(str(path)) for path in sorted(folder.rglob("*")) if has_films_name(path.name)]
    found = with_sidecars(videos, reading, Metadata(reading, Stored(reading)), top=str(folder))
    return {str(Path(each.uri).relative_to(folder)): each.part or {} for each in found}


def captions_in(folder: Path) -> dict[str, str | None]:
    return {name: part.get("sidecar", {}).get("caption_source") for name, part in described(folder).items()}


def upload(service, files):
    for name, data in files.items():
        assert (answer := put(service, name, data)).status_code == 204, answer.text


def videos(*names):
    return {name: f"video {name}".encode() for name in names}


def run_job(service):
    assert service.http.post("/api/jobs/phone/inputs", json={"uploads": True}).json()["state"] == "queued"
    service.jobs.cancel("phone")
    service.jobs.tick()


@every_layout
def test_captions_add_up_and_a_takedown_deletes_only_those_of_its_video(service, layout):
    folder = begin(service)
    upload(service, videos("a.mp4", "b.mp4") | layout({"a.mp4": "a café", "b.mp4": "a secret"}))
    before = described(folder)
    run_job(service)
    upload(service, videos("c.mp4", "d.mp4") | layout({"c.mp4": "a cow", "d.mp4": "a dog"}))
    assert json.dumps({name: described(folder)[name] for name in before}) == json.dumps(before)
    upload(service, layout({"d.mp4": "a duck"}))
    others = {"a.mp4": "a café", "c.mp4": "a cow", "d.mp4": "a duck"}
    assert captions_in(folder) == others | {"b.mp4": "a secret"}

    storage = service.jobs.storage("phone")
    add_removed(storage, [Removed(str(folder / "b.mp4"))])
    delete_uploads(storage, [str(folder / "b.mp4")])
    for name, data in layout({"b.mp4": "a secret"}).items():
        put(service, name, data)
    assert captions_in(folder) == others
    assert not [path for path in folder.parent.rglob("*") if path.is_file() and b"secret" in path.read_bytes()]


@pytest.mark.parametrize("second", ["other columns", "utf-16", "no suffixes", "jsonl", "parquet"])
def test_a_row_keeps_the_cells_that_a_later_table_does_not_fill(service, second):
    folder = begin(service)
    upload(service, videos("a.mp4", "b.mp4", "c.mp4"))
    upload(service, {"metadata.csv": b"file_name,caption,license\na.mp4,a cat,CC0\nb.mp4,a bird,MIT\n"})
    upload(service, LAYOUTS[second]({"a.mp4": "a lion", "b.mp4": "", "c.mp4": "a cow"}))
    assert captions_in(folder) == {"a.mp4": "a lion", "b.mp4": "a bird", "c.mp4": "a cow"}
    assert [part["sidecar"].get("license") for part in described(folder).values()] == ["CC0", "MIT", None]


def test_the_spans_of_a_video_are_replaced_together(service):
    folder, header = begin(service), b"file_name,start,end,caption\n"
    upload(service, videos("a.mp4", "b.mp4") | {"metadata.csv": header + b"a.mp4,0,1,x\na.mp4,1,2,y\nb.mp4,0,1,z\n"})
    upload(service, {"metadata.csv": header + b"a.mp4,3,4,w\n"})
    spans = {name: [span for span, _ in part["entries"]] for name, part in described(folder).items()}
    assert spans == {"a.mp4": [(3, 4)], "b.mp4": [(0, 1)]}


def test_a_table_that_cannot_be_read_replaces_no_other(service):
    folder = begin(service)
    upload(service, videos("a.mp4") | {"dataset.json": b'{"lr": 1}'})
    upload(service, {"metadata.csv": as_csv({"a.mp4": "a cat"})})
    refused(put(service, "metadata.csv", b"what,else\n1,2\n"), 422, "metadata.csv: no column names the videos")
    assert captions_in(folder) == {"a.mp4": "a cat"}


@pytest.mark.parametrize("layout", ["csv", "lines", "sidecars", "apart"])
@pytest.mark.parametrize("video_is_first", [True, False])
@pytest.mark.parametrize("way", ["sent", "sent with the same size", "checked"])
def test_the_captions_of_a_refused_video_change_nothing(service, layout, video_is_first, way):
    folder, files_of = begin(service), LAYOUTS[layout]
    upload(service, videos("a.mp4", "bare.mp4") | files_of({"a.mp4": "a cat"}))
    run_job(service)

    def send_videos():
        for name, data in videos("a.mp4", "bare.mp4").items():
            if way == "checked":
                assert name in check(service, {name: len(data)}, checksums={name: 0}).json()["left_out"]
            else:
                refused(put(service, name, data[::-1] + b"!" * (way == "sent")), 409, "another video of that name")
        upload(service, videos("new.mp4"))

    def send_captions():
        again = Service(service.folder, FakeRay())
        for name, data in files_of({"a.mp4": "wrong", "bare.mp4": "wrong", "new.mp4": "a newt"}).items():
            put(again, name, data)

    for send in (send_videos, send_captions) if video_is_first else (send_captions, send_videos):
        send()
    assert captions_in(folder) == {"a.mp4": "a cat", "bare.mp4": None, "new.mp4": "a newt"}
    upload(service, videos("a.mp4") | files_of({"a.mp4": "a lion"}))
    run_job(service)
    upload(service, files_of({"bare.mp4": "a bear"}))
    assert captions_in(folder) == {"a.mp4": "a lion", "bare.mp4": "a bear", "new.mp4": "a newt"}


def test_any_number_of_files_ahead_of_a_refused_video_leave_the_datasets_caption(service):
    folder = begin(service)
    upload(service, videos("a.mp4", "b.mp4") | {"metadata.csv": as_csv({"a.mp4": "a cat"}), "b.txt": b"a bird"})
    run_job(service)
    for text in ("wrong", "worse"):
        upload(service, {"metadata.csv": as_csv({"a.mp4": text}), "b.txt": text.encode()})
    upload(service, {"metadata.csv": as_csv({"c.mp4": "a cow"})} | videos("c.mp4"))
    for name in ("a.mp4", "b.mp4"):
        refused(put(service, name, b"another"), 409, "another video of that name")
    upload(service, videos("a.mp4", "b.mp4"))
    assert captions_in(folder) == {"a.mp4": "a cat", "b.mp4": "a bird", "c.mp4": "a cow"}


def test_a_refused_video_leaves_the_caption_of_its_namesake_in_the_same_upload(service):
    folder = begin(service)
    upload(service, videos("a.mp4") | {"a.txt": b"a cat"})
    upload(service, {"a.txt": b"wrong"})
    refused(put(service, "a.mp4", b"another"), 409, "another video of that name")
    assert captions_in(folder) == {"a.mp4": "a cat"}


OTHER_NAMES = {
    "captions.csv": lambda captions: {"captions.csv": as_csv(captions)},
    "any name": lambda captions: {"metadata (1).csv": as_csv(captions)},
    "any json": lambda captions: {"my words.json": json.dumps(captions).encode()},
    "capitals": lambda captions: {f"{name[:-4]}.TXT": text.encode() for name, text in captions.items()},
    "low rank": lambda captions: {f"{name[:-4]}.caption": text.encode() for name, text in captions.items()},
}


@pytest.mark.parametrize("first", ["csv", "lines", "sidecars", "any name"])
def test_the_newest_caption_counts_whatever_its_file_and_the_page_foretells_it(service, first):
    folder, layouts = begin(service), LAYOUTS | OTHER_NAMES
    upload(service, videos("a.mp4", "b.mp4") | layouts[first]({"a.mp4": "a cat", "b.mp4": "a bird"}))
    run_job(service)
    for name, layout in layouts.items():
        files, earlier = layout({"a.mp4": f"from {name}"}), captions_in(folder)["a.mp4"]
        sizes = {each: len(data) for each, data in files.items()}
        body = json.dumps({"sizes": sizes, "attached": list(files)}).encode() + b"\n" + b"".join(files.values())
        rows = service.http.post("/api/uploads/match?job=phone", content=body).json()["rows"]
        assert rows.pop("a.mp4") == ["caption", f"from {name} (replaces “{earlier}”)"]
        assert all(row == ["note", "describes 1 video"] for row in rows.values())
        upload(service, files)
        assert captions_in(folder) == {"a.mp4": f"from {name}", "b.mp4": "a bird"}


@every_layout
def test_a_takedown_deletes_captions_that_wait_for_the_merge(service, layout):
    folder = begin(service)
    upload(service, videos("a.mp4", "b.mp4") | layout({"a.mp4": "a cat", "b.mp4": "a secret"}))
    delete_uploads(service.jobs.storage("phone"), [str(folder / "b.mp4")])
    assert not [path for path in folder.parent.rglob("*") if path.is_file() and b"secret" in path.read_bytes()]
    assert captions_in(folder) == {"a.mp4": "a cat"}


def test_a_job_with_half_an_upload_is_not_resumed(service):
    folder = begin(service)
    service.jobs.cancel("phone")
    refused(service.http.post("/api/jobs/phone/resume"), 409, "upload to phone is unfinished")
    upload(service, videos("a.mp4"))
    run_job(service)
    upload(service, {"b.txt": b"a bird"} | videos("b.mp4"))
    refused(service.http.post("/api/jobs/phone/resume?retry_failed=true"), 409, "upload to phone is unfinished")
    run_job(service)
    assert (folder / "b.txt").read_text() == "a bird"
    assert service.http.post("/api/jobs/phone/resume").json()["state"] == "queued"


def test_an_upload_without_a_video_does_not_block_a_job_with_other_inputs(service):
    service.submit("phone")
    service.jobs.cancel("phone")
    upload(service, {"a.txt/b.txt": b"a bird"})
    run_job(service)
    upload(service, {"a.txt": b"a cat"})
    run_job(service)
    problems = service.http.get("/api/jobs/phone/progress").json()["caption_problems"]
    assert problems == {"a.txt": "the dataset has a file or folder of that name; rename it"}


def test_a_sidecar_without_its_videos_folder_replaces_nothing_and_says_so(service):
    folder = begin(service)
    upload(service, videos("trip/a.mp4") | {"trip/a.txt": b"a cat", "a.txt": b"a dog"})
    run_job(service)
    assert "for trip/a.mp4, send" in service.http.get("/api/jobs/phone/progress").json()["caption_problems"]["a.txt"]
    assert captions_in(folder) == {"trip/a.mp4": "a cat"}


def test_only_the_same_bytes_count_as_arrived_also_at_the_limit(service):
    begin(service)
    service.jobs.upload_limit = 1000
    upload(service, {"a.mp4": bytes(900)})
    needed = check(service, {"a.mp4": 900}).json()
    assert (needed["arrived"], needed["missing"], needed["unconfirmed"]) == ([], ["a.mp4"], ["a.mp4"])
    assert check(service, {"a.mp4": 900}, checksums={"a.mp4": zlib.crc32(bytes(900))}).json()["arrived"] == ["a.mp4"]
    upload(service, {"a.mp4": bytes(900)})
    refused(put(service, "a.mp4", bytes(450) + b"x" + bytes(449)), 409, "another video of that name")


@pytest.mark.parametrize("order", list(permutations(["a.mov", "a.txt"])), ids=" ".join)
def test_the_sidecar_of_a_new_video_leaves_that_of_one_with_the_same_stem(service, order):
    folder = begin(service)
    upload(service, videos("a.mp4") | {"a.txt": b"a cat"})
    run_job(service)
    upload(service, dict.fromkeys(order, b"a dog"))
    assert captions_in(folder) == {"a.mov": "a dog", "a.mp4": "a cat"}


@pytest.mark.parametrize("layout", ["no suffixes", "sidecars", "apart"])
def test_a_takedown_leaves_a_caption_that_another_video_reads(service, layout):
    folder = begin(service)
    upload(service, videos("a.mp4", "a.mov") | LAYOUTS[layout]({"a.mp4": "a cat"}))
    delete_uploads(service.jobs.storage("phone"), [str(folder / "a.mp4")])
    assert captions_in(folder) == {"a.mov": "a cat"}


def test_a_takedown_leaves_a_table_that_is_named_like_the_video(service):
    folder = begin(service)
    upload(service, {"captions.json": b'{"a.mp4": "a cat"}'} | videos("a.mp4", "captions.mp4"))
    delete_uploads(service.jobs.storage("phone"), [str(folder / "captions.mp4")])
    assert captions_in(folder) == {"a.mp4": "a cat"}


def test_tables_add_up_and_lose_rows_in_an_object_store_too():
    jobs = Jobs(f"memory://{uuid.uuid4().hex}/data", FakeRay(), InputPolicy())
    jobs.submit(SPEC | {"output": "phone"}, "ann", upload=True)
    storage, uploads = jobs.storage("phone"), Uploads(jobs)

    async def body(data):
        yield data

    for video, caption in {"a.mp4": "a cat", "b.mp4": "a bird", "c.mp4": "a cow"}.items():
        for name, data in (videos(video) | LAYOUTS["csv"]({video: caption})).items():
            for _ in range(2):
                run_apart(uploads.receive("phone", f"trip/{name}", len(data), body(data)))
    jobs.add("phone", [], uploads=True)
    delete_uploads(storage, [storage.url("uploads/trip/b.mp4")])
    assert storage.read("uploads/trip/metadata.csv") == b"file_name,caption\na.mp4,a cat\nc.mp4,a cow\n"
