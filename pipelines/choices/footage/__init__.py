"""What a person has decided, keyed by the footage: a video's content and a range of its frames.

Readers look choices up by clip id, in the journal, the decisions, the sets and the joined columns. Whatever
changes a video's clips first takes those choices into the video's record (`record`), and then gives every new clip
what the one rule (`rule`) says of its frames. `choices.clip_changes` does both steps.
"""
