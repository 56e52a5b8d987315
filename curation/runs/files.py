"""The names of these files, below the folder of a stage."""

METRICS = "metrics.jsonl"
CURVES = "curves.parquet"
SAMPLES = "samples"
BATCHES = "batches"
DATASETS = ".datasets.json"
"""In the folder of the run itself: the datasets that it has read, by which `clipmill remove` knows it as theirs."""
_STEPS_A_FILE = 100  # one is read whole for a step's clips, and has 8 MB at a batch of 1,536


def batches_file(step: int) -> str:
    """Return the file that lists the clips of a step. Steps count from 1."""
    first = (step - 1) // _STEPS_A_FILE * _STEPS_A_FILE + 1
    return f"{BATCHES}/{first:08d}.jsonl"
