"""An error that names its option, so that a page can show it at the field."""

from typing import Any

from pipelines.catalog.dataset import DatasetError


class OptionError(DatasetError):
    """The `cause` names no option: a terminal puts this one before it, and a page its field's label."""

    def __init__(self, option: str, cause: str) -> None:
        super().__init__(f"{option}: {cause}")
        self.option, self.cause = option, cause

    def __reduce__(self) -> tuple[Any, ...]:
        return OptionError, (self.option, self.cause)
