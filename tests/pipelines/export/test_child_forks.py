"""The processes that render this folder's clips are forks of a warm server, where there is one."""

import os
import sys

from workers.child import CannotStart, Child


def test_a_child_has_the_codecs_before_it_asks_for_them() -> None:
    child = Child(_TellsIfWarm, ())
    try:
        assert child.connection.recv() == str("FORK_SERVER" in os.environ)
    finally:
        child.end()


class _TellsIfWarm:
    def __init__(self) -> None:
        raise CannotStart(str("curation.clips.render" in sys.modules))
