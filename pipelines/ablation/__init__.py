"""Which subset of a dataset makes the better model: trained, sampled, scored and compared (paper, appendix E.2)."""
