"""OpenVINO leaves the process as it found it."""

import subprocess
import sys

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
