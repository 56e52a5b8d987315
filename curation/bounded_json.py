"""JSON from outside, with a limit on its depth.

Python's parser follows tens of thousands of levels. Whatever walks its result then would overflow the stack.
"""

import gc
import json
from typing import Any

MAX_DEPTH = 100


def loads(text: bytes | str, **options: Any) -> Any:
    """`json.loads`, which also raises RecursionError for more than `MAX_DEPTH` levels."""
    data = json.loads(text, **options)
    level = [data]
    for _ in range(MAX_DEPTH):
        # What the lists and dicts of this level hold. A loop in Python would take as long as the parser, or longer.
        level = gc.get_referents(*level)
        if not level:
            return data
    if any(isinstance(each, dict | list) for each in level):
        raise RecursionError("nested too deep")
    return data
