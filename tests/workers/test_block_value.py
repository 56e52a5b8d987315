"""An object store's event loop keeps copies of the context, which must not keep a job alive."""

import weakref
from contextvars import copy_context

import pytest

from pipelines.catalog.tables.tasks import showing
from workers.tasks import BlockValue, using


@pytest.mark.parametrize("block", [showing, using, lambda method: using(lambda: None, method)])
def test_a_copy_of_the_context_keeps_nothing_of_an_ended_block(block):
    def of_the_job(*_):
        pass

    alive = weakref.ref(of_the_job)
    with block(of_the_job):
        copy = copy_context()
    del of_the_job
    assert len(copy) > 0
    assert alive() is None


def test_a_copy_has_the_value_while_the_block_lasts():
    value = BlockValue("value", "default")
    with value.set_to("outer"):
        with value.set_to("inner"):
            copy = copy_context()
            assert copy.run(value.get) == "inner"
        assert (value.get(), copy.run(value.get)) == ("outer", "default")
    assert value.get() == "default"
