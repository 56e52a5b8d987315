"""JSON from outside, with a limit on its depth.

Python's parser follows tens of thousands of levels. Whatever walks its result then would overflow the stack.
"""

import json
from typing import Any

MAX_DEPTH = 100


def loads(text: bytes | str, **options: Any) -> Any:
    """`json.loads`, which also raises RecursionError for more than `MAX_DEPTH` levels."""
    data = json.loads(text, **options)
    level = [data]
    for _ in range(MAX_DEPTH + 1):
        containers = [each for each in level if isinstance(each, dict | list)]
        if not containers:
            return data
        level = []
        for each in containers:
            level += each.values() if isinstance(each, dict) else each
    raise RecursionError("nested too deep")
