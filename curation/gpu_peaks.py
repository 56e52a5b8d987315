"""The peak arithmetic of NVIDIA's cards, by name."""

import re

# TFLOP/s of dense 16-bit matrix products with float32 sums, as NVIDIA states them.
PEAK_TFLOPS = {
    "T4": 65.0, "L4": 121.0, "L40": 181.0, "L40S": 362.0, "A10": 125.0, "A10G": 70.0, "A30": 165.0, "A40": 149.7,
    "A100": 312.0, "A800": 312.0, "H100": 989.0, "H100 PCIe": 756.0, "H100 NVL": 835.0, "H200": 989.0,
    "H200 NVL": 835.0, "GH200": 989.0, "B200": 2250.0, "GB200": 2500.0, "RTX 3090": 71.0, "RTX 4090": 165.2,
}  # fmt: skip
_OTHER_CARDS = {"mig", "laptop", "ti", "d"}  # a part of a card, or a variant with another peak


def peak_of(name: str) -> float | None:
    """Return the TFLOP/s of a card such as `NVIDIA A100-SXM4-80GB`, or None if it is not known."""
    words = _words(name)
    known = [card for card in PEAK_TFLOPS if _words(card) <= words]
    if not known or words & _OTHER_CARDS:
        return None
    return PEAK_TFLOPS[max(known, key=len)]


def _words(name: str) -> set[str]:
    return set(re.findall(r"[a-z0-9]+", name.lower()))
