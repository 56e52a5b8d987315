"""What a planned export does to the clips that its table of buckets does not show."""

from collections.abc import Iterable

from curation.advice import Advised
from curation.plural import plural
from curation.scorers.transcript.writing import clip_transcript
from pipelines.trainers.plan import ExportPlan, Planned
from pipelines.trainers.target import Trainer


def notes(plan: ExportPlan, trainer: Trainer) -> list[str]:
    """One sentence each on judder, audio, captions, masks and repeated clips, where there is something to say."""
    if plan.model is None:
        return []
    rate, sizes = plan.model.rate_fps, [number for number, _ in plan.buckets().values()]
    found = [plan.model.advice] if plan.model.advice else []
    if uneven := sum(_juddering(clip, rate) for clip in plan.clips):
        if plan.clips[0].even_motion:
            found.append(
                f"{uneven} of {plural(sum(sizes), 'file gets', 'files get')} interpolated frames, "
                f"for even motion at {rate} fps"
            )
        else:
            judder = (
                f"{uneven} of {plural(sum(sizes), 'file judders', 'files judder')}, "
                f"as their frame rate is not a multiple of {rate} fps"
            )
            found.append(Advised(judder, "; --even-motion interpolates frames instead", "even_motion"))
    if trainer.needs_audio and (without := _files(clip for clip in plan.clips if not clip.row["has_audio"])):
        found.append(
            f"{without} of {plural(sum(sizes), 'file has', 'files have')} no audio, and {trainer.name} uses those only "
            "to train on video alone: pass --skip-audio to preprocess.sh, and remove training_strategy.audio"
        )
    found += _audio_notes(plan, trainer, sum(sizes)) + _caption_notes(plan, sum(sizes))
    if masked := sum(map(bool, plan.masks().values())):
        found.append(
            f"{masked} of {plural(sum(sizes), 'file shows', 'files show')} overlays, "
            "which their loss masks leave out of training; "
            "keep `mask_path` in the dataset configuration"
        )
    batch_size = trainer.batch_size
    if batch_size and (small := sum(number < batch_size for number in sizes)):
        fact = f"{small} of {len(sizes)} buckets are repeated to fill a batch of {batch_size}"
        found.append(Advised(fact, "; set --batch-size to your batch size x GPUs x gradient accumulation steps"))
    elif trainer.full_buckets and not batch_size and (single := sizes.count(1)):
        fact = (
            f"{single} of {len(sizes)} buckets hold one clip, and {trainer.name} drops a bucket that does not fill a "
            "batch on all GPUs"
        )
        found.append(Advised(fact, "; --max-sizes and fewer --frames make fuller ones"))
    return found


def _audio_notes(plan: ExportPlan, trainer: Trainer, files: int) -> list[str]:
    found, audible = [], [clip for clip in plan.clips if clip.row["has_audio"] and not clip.mute]
    if plan.model and not plan.model.learns_silence and (without := files - _files(audible)):
        found.append(
            f"{without} of {plural(files, 'file has', 'files have')} no audio or only silence; they get no audio track"
        )
    has_audio_loss = plan.model is not None and plan.model.makes_audio
    if has_audio_loss and not trainer.mixes_audio and 0 < _files(audible) < files:
        found.append(
            f"only some clips have audio, so train with batch_size: 1; {trainer.name} cannot mix them in a batch"
        )
    untranscribed = _files(clip for clip in audible if clip_transcript(clip.row) is None)
    effects = ["their captions lack any spoken words"] if plan.template and plan.template.has_speech else []
    if has_audio_loss:
        effects.append("they may end in the middle of a sentence")
    if untranscribed and effects:
        fact = f"{untranscribed} of {plural(files, 'file has', 'files have')} audio but no transcript"
        advice = "; add it with clipmill score and --set models.roles.transcript=whisper_base"
        found.append(Advised(f"{fact}, so {' and '.join(effects)}", advice, "transcribe"))
    if cut := sum(len(clip.mid_sentence) for clip in plan.clips):
        found.append(
            f"{cut} of {plural(files, 'file ends', 'files end')} in the middle of a sentence, "
            "as none of the lengths reaches a pause"
        )
    return found


def _caption_notes(plan: ExportPlan, files: int) -> list[str]:
    if plan.template is None:
        return []
    found = []
    undescribed = _files(clip for clip in plan.clips if not clip.caption)
    if "caption" in plan.template.fields and undescribed:
        found.append(
            f"{undescribed} of {plural(files, 'caption does', 'captions do')} not describe the scene, "
            "as their clips have no caption"
        )
    if anew := sum(not piece.is_whole for clip in plan.clips if clip.anew for piece in clip.pieces(plan.model)):
        fact = (
            f"{anew} of {plural(files, 'file is', 'files are')} pieces of a longer clip and get their own caption from "
            "the job's captioner"
        )
        found.append(Advised(fact, "; --no-piece-captions skips that"))
    return found


def _files(clips: Iterable[Planned]) -> int:
    return sum(len(clip.stretches) for clip in clips)


def _juddering(clip: Planned, rate_fps: int) -> int:
    """How many of its pieces advance by unequal numbers of source frames, going by the mean frame rate."""
    step = clip.row["frames"] / clip.row["duration_s"] / rate_fps
    drift = step - max(1, round(step))
    first = [step / 2 + drift * each.start for each in clip.stretches]  # the middles of the frames, less whole steps
    return sum(
        abs(drift) > 1e-4 and at // 1 != (at + drift * (each.frames - 1)) // 1
        for at, each in zip(first, clip.stretches, strict=True)
    )
