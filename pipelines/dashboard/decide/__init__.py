"""The pages on which thresholds are chosen: Decide, Balance and Compare."""
