"""The model card describes the files that are in the package."""

import pytest

from curation.weights.packaged import file_sha256
from tests.references import ROOT

pytestmark = pytest.mark.quick
CARD = (ROOT / "docs/reference/model-card.md").read_text()


def test_every_packaged_array_is_in_the_card_and_every_network_with_its_hash():
    networks, _, others = CARD.partition("## Other arrays")
    files = list((ROOT / "curation").rglob("*.npz"))
    assert files
    for file in files:
        name = f"`{file.relative_to(ROOT / 'curation')}`"
        assert name in others or f"{name} | `{file_sha256(file)[:8]}`" in networks, f"update the card for {name}"
