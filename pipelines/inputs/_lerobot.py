"""The episodes of a LeRobot dataset, by video file.

https://github.com/huggingface/lerobot, src/lerobot/datasets/. `meta/info.json` has the cameras and the template of the
videos' paths. Version 2 has a file for each episode and camera, and `meta/episodes.jsonl`. Version 3 joins episodes
into larger files, and `meta/episodes/chunk-*/file-*.parquet` says where each lies.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from curation import bounded_json
from curation.fetch.member import Span
from curation.lists.layout import ListedClip
from pipelines.inputs._tree import Tree

_FIELD = re.compile(r"\{(\w+)(?::0?(\d{1,2})d)?\}")
_CHUNK_EPISODES = 1000  # LeRobot's default
_TASK_COLUMNS = ("task", "__index_level_0__")  # pandas stores the texts as the index, which may have no name

Row = dict[str, Any]


class LeRobot:
    """One dataset.

    Attributes:
        joins_episodes: whether a video file holds several episodes.
        clips: by the path of a video below the dataset's folder, its episodes.
        errors: about the files of `meta/` that could not be used.
    """

    def __init__(self, tree: Tree, folder: str, info: Row) -> None:
        self._tree, self._meta, self._info = tree, f"{folder}/meta", info
        self._template: str = info["video_path"]
        self._cameras = [
            key
            for key, feature in info["features"].items()
            if isinstance(feature, dict) and feature.get("dtype") == "video"
        ]
        self._depth_cameras = [key for key in self._cameras if _is_depth(key, info["features"][key])]
        self.joins_episodes = "{file_index" in self._template
        self.clips: dict[str, list[ListedClip]] = defaultdict(list)
        self.errors: list[str] = []
        for path in self._episode_files():
            try:
                found = [each for episode in self._rows(path) for each in self._clips_of(episode)]
            except KeyError as error:
                self.errors.append(f"{path}: an episode has no {error}")
            except (ValueError, TypeError, ArithmeticError, OSError, RecursionError, pa.ArrowException) as error:
                self.errors.append(f"{path}: {error}")
            else:
                for video, clip in found:
                    self.clips[video].append(clip)

    @classmethod
    def at(cls, tree: Tree, folder: str) -> LeRobot | None:
        """None if the folder is no LeRobot dataset with videos. Raises ValueError if its `info.json` is unreadable."""
        names = set(tree.names(f"{folder}/meta"))
        if "info.json" not in names:
            return None
        try:
            info = bounded_json.loads(tree.read(f"{folder}/meta/info.json"))
        except (ValueError, RecursionError) as error:
            if names.isdisjoint(("episodes", "episodes.jsonl")):
                return None
            raise ValueError(f"{folder}/meta/info.json: {error}") from None
        is_ours = isinstance(info, dict) and isinstance(info.get("video_path"), str)
        return cls(tree, folder, info) if is_ours and isinstance(info.get("features"), dict) else None

    def is_camera_file(self, video: str) -> bool:
        """Whether the template gives such paths, unlike that of a demo beside the dataset."""
        literals = _FIELD.split(self._template)[::3]
        return bool(re.fullmatch(".+".join(map(re.escape, literals)), video))

    def is_depth_file(self, path: str) -> bool:
        """Whether a file or folder belongs to a camera whose frames are distances."""
        return any(f"/{camera}/" in f"/{path}/" or f"/{camera}_episode" in path for camera in self._depth_cameras)

    def _episode_files(self) -> list[str]:
        if not self.joins_episodes:
            return [f"{self._meta}/episodes.jsonl"]
        chunks = (f"{self._meta}/episodes/{name}" for name in self._tree.names(f"{self._meta}/episodes"))
        paths = (f"{chunk}/{name}" for chunk in chunks for name in self._tree.names(chunk))
        return sorted(path for path in paths if path.endswith(".parquet") and "/._" not in path)

    def _rows(self, path: str) -> list[Row]:
        data = self._tree.read(path)
        if path.endswith(".jsonl"):
            return [dict(bounded_json.loads(line)) for line in data.splitlines() if line.strip()]
        file = pq.ParquetFile(pa.BufferReader(data))
        columns = [name for name in file.schema_arrow.names if not name.startswith("stats/")]
        rows: list[Row] = file.read(columns, use_threads=False).to_pylist()
        return rows

    def _clips_of(self, episode: Row) -> Iterator[tuple[str, ListedClip]]:
        """One for each camera, with the path of its video."""
        number, caption = int(episode["episode_index"]), self._caption(episode)
        chunk = number // int(self._info.get("chunks_size") or _CHUNK_EPISODES)
        for camera in self._cameras:
            fields = {"video_key": camera, "episode_index": number, "episode_chunk": chunk}
            span: Span | None = None
            if self.joins_episodes:
                prefix = f"videos/{camera}/"
                if episode[f"{prefix}file_index"] is None:  # recorded without this camera
                    continue
                fields |= {name: int(episode[prefix + name]) for name in ("chunk_index", "file_index")}
                span = start_s, end_s = (
                    float(episode[f"{prefix}from_timestamp"]),
                    float(episode[f"{prefix}to_timestamp"]),
                )
                if not 0 <= start_s <= end_s < float("inf"):
                    raise ValueError(f"episode {number} lasts from {start_s} s to {end_s} s")
            cells = {"episode_index": number, "video_key": camera, "robot_type": self._info.get("robot_type")}
            yield _filled(self._template, fields), ListedClip(span, caption, cells)

    def _caption(self, episode: Row) -> str:
        """The episode's tasks. Some converters write their numbers instead of their texts."""
        tasks: Any = next((episode[key] for key in ("tasks", "task", "task_index") if episode.get(key) is not None), [])
        listed = tasks if isinstance(tasks, list) else [tasks]
        texts = (each if isinstance(each, str) else self._tasks.get(each, "") for each in listed)
        return "; ".join(dict.fromkeys(filter(None, map(str.strip, texts))))

    @cached_property
    def _tasks(self) -> dict[int, str]:
        name = "tasks.parquet" if "tasks.parquet" in self._tree.names(self._meta) else "tasks.jsonl"
        try:
            rows = self._rows(f"{self._meta}/{name}")
        except (ValueError, OSError, pa.ArrowException) as error:
            self.errors.append(f"{self._meta}/{name}: {error}")
            return {}
        return {row["task_index"]: next((str(row[key]) for key in _TASK_COLUMNS if key in row), "") for row in rows}


def _is_depth(key: str, feature: Row) -> bool:
    """By the marks of `is_depth_map` in lerobot/configs/video.py, or by name: many converters set none."""
    infos = (info for name in ("info", "video_info") if isinstance(info := feature.get(name), dict))
    is_marked = any(info.get("is_depth_map") or info.get("video.is_depth_map") for info in infos)
    words = re.split(r"[._]", key.lower())
    return is_marked or ("depth" in words and {"rgb", "color"}.isdisjoint(words))


def _filled(template: str, fields: Mapping[str, object]) -> str:
    """Not `str.format`, which would let the file ask for attributes and any width."""
    return _FIELD.sub(lambda field: str(fields[field[1]]).zfill(int(field[2] or 0)), template)
