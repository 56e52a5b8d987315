"""The page "Export for a trainer": the plan of an export, piece by piece, before anything is written."""
