"""A part of a page that the browser renders again only when one of its own elements changes.

NiceGUI otherwise renders the whole page for every update, which is too slow to follow a slider among forty cards.
"""

from nicegui import ui


class Isolated(ui.element, component="static/isolated.js"):
    """It adds no node to the document. Its direct children must stay the same, while theirs may come and go."""
