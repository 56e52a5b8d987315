"""What a planned export does to the clips that its table of buckets does not show."""

from pipelines.export.trainers.plan import Plan, Planned


def notes(plan: Plan, batch_size: int | None) -> list[str]:
    """One sentence each on judder, silent audio tracks and repeated clips, where there are any."""
    if plan.model is None:
        return []
    rate, sizes = plan.model.rate_fps, [number for number, _ in plan.buckets().values()]
    found = []
    if uneven := sum(_juddering(clip, rate) for clip in plan.clips):
        if plan.clips[0].even_motion:
            found.append(f"{uneven} of {sum(sizes)} clips get interpolated frames, for even motion at {rate} fps")
        else:
            found.append(
                f"{uneven} of {sum(sizes)} clips judder, as their frame rate is not a multiple of {rate} fps; "
                "--even-motion interpolates frames instead"
            )
    if silent := sum(len(clip.stretches) for clip in plan.clips if clip.silent):
        found.append(
            f"{silent} of {sum(sizes)} clips have no audio and get a silent track, or the trainer would skip them; "
            "to train on video alone, pass --skip-audio to preprocess.sh and remove training_strategy.audio"
        )
    if batch_size and (small := sum(number < batch_size for number in sizes)):
        found.append(
            f"{small} of {len(sizes)} buckets are repeated to fill a batch of {batch_size}; "
            "set --batch-size to your batch size x GPUs x gradient accumulation steps"
        )
    return found


def _juddering(clip: Planned, rate_fps: int) -> int:
    """How many of its pieces advance by unequal numbers of source frames, going by the mean frame rate."""
    step = clip.row["frames"] / clip.row["duration_s"] / rate_fps
    drift = step - max(1, round(step))
    first = [step / 2 + drift * each.start for each in clip.stretches]  # the middles of the frames, less whole steps
    return sum(
        abs(drift) > 1e-4 and at // 1 != (at + drift * (each.frames - 1)) // 1
        for at, each in zip(first, clip.stretches, strict=True)
    )
