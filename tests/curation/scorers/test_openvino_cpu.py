"""OpenVINO leaves the process as it found it, and compiles no network twice."""

import subprocess
import sys

import pytest

from curation.scoring.openvino_cpu import compiled_file, openvino
from curation.weights.packaged import PP_OCR_DETECTOR

pytestmark = pytest.mark.quick
PROGRAM = """
import signal
from curation.scoring.openvino_cpu import compiled, openvino

def network():
    value = openvino().opset13.parameter([1])
    return compiled(openvino().Model([openvino().opset13.relu(value)], [value]), 1)

first, second = network(), network()
del first
del second
signal.signal(signal.SIGINT, lambda *_: print("handled"))
signal.raise_signal(signal.SIGINT)
"""


def test_a_signal_is_handled_after_networks_were_dropped_out_of_order():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "handled\n")


def test_a_network_is_compiled_once_for_each_precision_that_the_cpu_has():
    path = str(PP_OCR_DETECTOR.path())
    exact, fast = compiled_file(path, 1), compiled_file(path, 1, exact=False)
    precisions = [each.get_property("INFERENCE_PRECISION_HINT") for each in (exact, fast)]
    assert precisions[0] == openvino().Type.f32
    assert (fast is exact) == (precisions[1] == precisions[0])
    assert compiled_file(path, 1, exact=True) is exact
