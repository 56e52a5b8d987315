"""The model that made a dataset's embeddings, for embedding the words and images that they are compared with."""

from typing import Any

from curation.data_files import read_yaml
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import choose, formerly, load, load_texts, name_of
from pipelines.catalog.dataset import Dataset


def load_towers(dataset: Dataset, model: str, *, images: bool) -> Any:
    """Load the model as the dataset's job names it. Without `images`, it may only have `embed_texts`, and loads sooner.

    Raises:
        WeightsUnavailable, ValueError: its weights are missing, or the job names another model.
    """
    models = (read_yaml(dataset.storage.read("job.yaml")) or {}).get("models", {})
    role = models.get("roles", {}).get("similarity", {})
    given = {key: value for key, value in role.items() if value is not None}
    if "implementation" not in given and (former := formerly("similarity", model)):
        given["implementation"] = former
    choice = choose(models.get("profile", "off"), {"similarity": given} if given else {}).get("similarity")
    if choice is None or name_of(choice) != model:
        raise WeightsUnavailable(f"job.yaml names {'no model' if choice is None else name_of(choice)}")
    return load(choice) if images else load_texts(choice)
