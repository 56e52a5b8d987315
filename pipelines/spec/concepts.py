"""A dataset keeps its concepts, whichever spec is run on it or merged into it."""

from collections.abc import Iterable

from pipelines.errors import Refused
from pipelines.spec._job import Spec
from pipelines.spec._models import Role
from pipelines.spec._reading import SpecError
from pipelines.spec.changes import resolve, stored_job


def with_stored_concepts(spec: Spec) -> Spec:
    """Return the spec with the concepts that the dataset in `spec.output` has. Raises Refused."""
    try:
        stored = [resolve(spec.output, ())] if stored_job(spec.output).get("concepts") else []
    except SpecError:  # there is no job, or `open_output` names what is wrong with it
        return spec
    return with_concepts_of(spec, stored)


def with_concepts_of(spec: Spec, others: Iterable[Spec]) -> Spec:
    """Return the spec with the concepts that only the others have, and with their embedding model if it has none.

    Raises:
        Refused: the spec turns the embeddings off.
    """
    for other in others:
        models = spec.models
        if other.embedded_concepts() and "similarity" not in {*models.roles, *models.choices()}:
            named = other.choices()["similarity"].implementation.name
            role = other.models.roles.get("similarity", Role()).model_copy(update={"implementation": named})
            models = models.model_copy(update={"roles": models.roles | {"similarity": role}})
        spec = spec.model_copy(update={"concepts": other.concepts | spec.concepts, "models": models})
    try:
        spec.check_concepts()
    except ValueError as error:
        raise Refused(str(error)) from None
    return spec
