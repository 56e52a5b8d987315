"""Longer turns for a dozen busy Pythons on few cores."""

import ctypes
import os
import platform
import struct

_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
_SLICE_NS = 20_000_000


def take_longer_turns() -> None:
    """For this process and all below it: after each turn of a millisecond or two they would fill the caches anew.

    Linux before 6.12 ignores it.
    """
    if platform.system() == "Linux" and (call := _SCHED_SETATTR.get(platform.machine())):
        attributes = struct.pack("IIQiIQQQ", 48, os.SCHED_OTHER, 0, os.nice(0), 0, _SLICE_NS, 0, 0)
        ctypes.CDLL(None).syscall(call, 0, attributes, 0)
