"""Rules over scores, and which clips they keep."""
