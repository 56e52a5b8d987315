"""Download the models that only long tests need, so that no test depends on what another has left in the cache."""

import os
import subprocess
import sys

from curation.weights.registry import choose, is_present


def pull(role: str, implementation: str) -> None:
    """Use it only for models on the Hugging Face hub, since tests reach no other publisher."""
    choice = choose("off", {role: {"implementation": implementation}})[role]
    if all(map(is_present, choice.weights)):
        return
    arguments = ["models", "pull", "--role", role, "--implementation", implementation]
    online = os.environ | {"HF_HUB_OFFLINE": "0"}
    subprocess.run([sys.executable, "-m", "pipelines.commands.main", *arguments], env=online, check=True)
