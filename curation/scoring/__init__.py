"""The scorer interface (`scorer.py`, `column.py`) and its runner (`runner.py`). It knows no particular scorer."""
