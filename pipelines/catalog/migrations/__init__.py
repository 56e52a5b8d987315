"""The one home of what earlier releases stored differently.

Only the renaming of columns is in `curation.dataset.migrations`, since the readers in that lower layer need it.
"""
