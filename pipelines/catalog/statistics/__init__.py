"""What a decision did: the funnel, the distributions of scores, and the captions."""
