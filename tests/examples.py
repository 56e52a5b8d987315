"""How many examples Hypothesis tries: a few, the same each time; with HYPOTHESIS_PROFILE=long many, and new ones."""

import os
from typing import Any

from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

_USUAL = 30
_LONGER = int(os.environ.get("TIMES", "20"))  # as many in the long profile


def load_profile() -> None:
    """No deadlines: a busy machine may take a second for what takes a millisecond."""
    patient = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
    settings.register_profile("quick", patient, max_examples=_USUAL, derandomize=True)
    settings.register_profile("long", patient, max_examples=_USUAL * _LONGER, derandomize=False)
    settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "quick"))
    if settings().derandomize:
        # Else each process parses all our modules for constants, and the examples depend on which of them are imported.
        providers._get_local_constants = lambda: providers._local_constants


def examples(quick: int, **more: Any) -> settings:
    """For a property that is cheaper or dearer than most. `settings(max_examples=...)` would hold for both profiles."""
    return settings(max_examples=quick * settings().max_examples // _USUAL, **more)
