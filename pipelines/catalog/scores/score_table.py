"""The former place of these names, until their last users import them from their modules."""

from pipelines.catalog.tables.sql import connect

__all__ = ["connect"]
