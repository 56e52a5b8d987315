"""The work on many videos: a core, the features above it, and the front ends that put these together."""

from pipelines import hooks

hooks.FUNCTIONS.update(
    {
        "finish_removal": "pipelines.changes.removal.remove:finish_removal",
        "finish_pruning": "pipelines.changes.removal.prune:finish_pruning",
        "finish_choices": "pipelines.choices.clip_changes:finish_change",
        "before_adding": "pipelines.choices.front:hold_before_adding",
        "before_replacing": "pipelines.choices.front:hold_before_replacing",
        "after_storing": "pipelines.choices.joined_columns:follow_footage",
        "videos_with_choices": "pipelines.choices.by_clip:videos_with_choices",
    }
)
