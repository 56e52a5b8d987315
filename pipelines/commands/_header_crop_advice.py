"""The line of a job's summary that says how much header crops would save."""

from itertools import islice

import pyarrow as pa
import pyarrow.compute as pc

from pipelines.api.clips import clips_of
from pipelines.catalog.dataset import Dataset
from pipelines.export.header_crops import encoded_pixels
from pipelines.export.shards.video_format import has_header_crops
from pipelines.report.costs import read_cpu_time
from pipelines.spec import Spec
from pipelines.store.commit import TIMINGS

_SAMPLED_CLIPS = 2000
_LEAST_S, _LEAST_FRACTION = 10.0, 0.1  # of the CPU time; less is not worth the pixels that stay in the files


def header_crop_lines(dataset: Dataset, spec: Spec, sources: pa.Table) -> list[str]:
    """Return the advice where it saves much. `sources`: as `source_totals` gives them."""
    name, spent = spec.decision.name, read_cpu_time(dataset.storage)
    total_s = sum(pc.sum(sources[stage]).as_py() or 0 for stage in TIMINGS) + spent.shards_s + spent.other_s
    least_s = max(_LEAST_S, _LEAST_FRACTION * total_s)
    if spent.shards_s < least_s or spec.shards.header_crop != "auto" or has_header_crops(dataset.storage, name):
        return []
    pixels = encoded_pixels(clip.delivery for clip in islice(clips_of(dataset).decision(name), _SAMPLED_CLIPS))
    saved_s = spent.shards_s * (1 - pixels.remaining / pixels.without) if pixels.without else 0.0
    if saved_s < least_s:
        return []
    percent = round(100 * saved_s / total_s)
    return [
        f"Encoding the cropped clips again took about {saved_s:,.0f} s of CPU time, {percent} % of all.",
        "--set shards.header_crop=on saves that in the next job. The cropped pixels then stay in the files.",
    ]
