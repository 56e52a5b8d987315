"""Modules under the names that they had in a release: what was written against it goes on working, with a warning.

`import curation.motion` gives `curation.scorers.motion.coarse_flow`, the very same module, and so do `python -m` and
whatever unpickles an object by its name. The packages put the finder into place when they are imported.
"""

import importlib
import importlib.util
import sys
import warnings
from collections.abc import Callable, Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Any

MOVED = {
    "curation.aesthetic": "curation.scorers.aesthetic.heads",
    "curation.batched_motion": "curation.scorers.learned_flow.batched_motion",
    "curation.batching": "curation.scoring.batching",
    "curation.beam_scorer": "curation.weights.beam_scorer",
    "curation.bitstream": "curation.video.bitstream",
    "curation.camera": "curation.scorers.motion.camera",
    "curation.caption_merge": "curation.scorers.captions.merge",
    "curation.caption_words": "curation.decisions.caption_words",
    "curation.captions": "curation.scorers.captions",
    "curation.captions.chat": "curation.scorers.captions.chat",
    "curation.captions.chat_api": "curation.scorers.captions.chat_api",
    "curation.captions.coca": "curation.scorers.captions.coca",
    "curation.captions.merge": "curation.scorers.captions.merge",
    "curation.captions.prompts": "curation.scorers.captions.prompts",
    "curation.captions.videoblip": "curation.scorers.captions.videoblip",
    "curation.clip": "curation.scorers.embedding.clip_embeddings",
    "curation.clip_frames": "curation.video.clip_frames",
    "curation.clips.retime": "curation._released.retime",
    "curation.compat": "curation.weights.compat",
    "curation.conse": "curation.scorers.embedding.conse",
    "curation.cuts.evidence": "curation.cuts.cascade.evidence",
    "curation.cuts.follow": "curation._released.follow",
    "curation.cuts.gradual": "curation.cuts.paper.mixtures",
    "curation.cuts.judge": "curation.cuts.cascade.judge",
    "curation.cuts.judged": "curation._released.judged",
    "curation.cuts.shots": "curation.cuts.paper.boundaries",
    "curation.cuts.sparse": "curation._released.sparse",
    "curation.cuts.verify": "curation.cuts.cascade.verify",
    "curation.dataset.data_files": "curation.data_files",
    "curation.decode": "curation.video.decode",
    "curation.distributions": "curation.decisions.distributions",
    "curation.duplicates": "curation.scorers.duplicates.groups",
    "curation.farneback_torch": "curation.scorers.motion.farneback_torch",
    "curation.film": "curation.video",
    "curation.film.bitstream": "curation.video.bitstream",
    "curation.film.clip_frames": "curation.video.clip_frames",
    "curation.film.decode": "curation.video.decode",
    "curation.film.download": "curation.fetch.download",
    "curation.film.fields": "curation.video.fields",
    "curation.film.filter": "curation.video.filter",
    "curation.film.frames": "curation.video.frames",
    "curation.film.identity": "curation.fetch.identity",
    "curation.film.input_policy": "curation.fetch.input_policy",
    "curation.film.location": "curation.fetch.location",
    "curation.film.packed": "curation.video.packed",
    "curation.film.planes": "curation.video.planes",
    "curation.film.probe": "curation.video.probe",
    "curation.film.references": "curation.video.references",
    "curation.film.remarks": "curation.video.remarks",
    "curation.film.signature": "curation.fetch.signature",
    "curation.film.telecine": "curation.video.telecine",
    "curation.film.vp9": "curation.video.vp9",
    "curation.flaws": "curation._released.flaws",
    "curation.frames": "curation.video.frames",
    "curation.identity": "curation.fetch.identity",
    "curation.implementations": "curation.weights.implementations",
    "curation.input_policy": "curation.fetch.input_policy",
    "curation.lacking": "curation.decisions.lacking",
    "curation.location": "curation.fetch.location",
    "curation.model_stages": "curation._released.model_stages",
    "curation.motion": "curation.scorers.motion.coarse_flow",
    "curation.niqe": "curation.scorers.niqe.measure",
    "curation.nsfw": "curation.scorers.nsfw",
    "curation.other_columns": "curation.decisions.other_columns",
    "curation.packed": "curation.video.packed",
    "curation.presets": "curation.decisions.presets",
    "curation.probe": "curation.video.probe",
    "curation.raft": "curation.scorers.learned_flow.raft",
    "curation.reasons": "curation.decisions.reasons",
    "curation.references": "curation.video.references",
    "curation.registry": "curation.weights.registry",
    "curation.remarks": "curation.video.remarks",
    "curation.rife": "curation.scorers.learned_flow.rife",
    "curation.rules": "curation.decisions.rules",
    "curation.schema": "curation.dataset.schema",
    "curation.score_columns": "curation.decisions.score_columns",
    "curation.score_table": "curation.decisions.score_table",
    "curation.scores": "curation.scorers",
    "curation.scores.aesthetic": "curation.scorers.aesthetic.heads",
    "curation.scores.batched_motion": "curation.scorers.learned_flow.batched_motion",
    "curation.scores.batching": "curation.scoring.batching",
    "curation.scores.camera": "curation.scorers.motion.camera",
    "curation.scores.caption_flaws": "curation.scorers.captions.caption_flaws",
    "curation.scores.class_vectors": "curation.scorers.embedding.class_vectors",
    "curation.scores.clip_embeddings": "curation.scorers.embedding.clip_embeddings",
    "curation.scores.clip_texts": "curation.scorers.embedding.clip_texts",
    "curation.scores.conse": "curation.scorers.embedding.conse",
    "curation.scores.craft_network": "curation.scorers.text.craft_network",
    "curation.scores.duplicates": "curation.scorers.duplicates.groups",
    "curation.scores.farneback_torch": "curation.scorers.motion.farneback_torch",
    "curation.scores.flaws": "curation._released.flaws",
    "curation.scores.minilm": "curation.scorers.embedding.minilm",
    "curation.scores.model_stages": "curation._released.model_stages",
    "curation.scores.motion": "curation.scorers.motion.coarse_flow",
    "curation.scores.niqe": "curation.scorers.niqe.measure",
    "curation.scores.nsfw": "curation.scorers.nsfw",
    "curation.scores.numpy_layers": "curation.scorers.embedding.numpy_layers",
    "curation.scores.openvino_cpu": "curation.scoring.openvino_cpu",
    "curation.scores.raft": "curation.scorers.learned_flow.raft",
    "curation.scores.rife": "curation.scorers.learned_flow.rife",
    "curation.scores.stages": "curation._released.stages",
    "curation.scores.text_area": "curation.scorers.text.text_area",
    "curation.scores.text_look": "curation.scorers.text.text_look",
    "curation.scores.text_stage": "curation._released.text_stage",
    "curation.scores.watermark": "curation.scorers.text.watermark",
    "curation.segment": "curation.dataset.segment",
    "curation.stages": "curation._released.stages",
    "curation.statistics": "curation.decisions.statistics",
    "curation.storage": "curation.dataset.storage",
    "curation.structured_log": "curation.dataset.structured_log",
    "curation.text_area": "curation.scorers.text.text_area",
    "curation.text_stage": "curation._released.text_stage",
    "curation.tracing": "curation.dataset.tracing",
    "curation.videoblip": "curation.scorers.captions.videoblip",
    "curation.vp9": "curation.video.vp9",
    "curation.watermark": "curation.scorers.text.watermark",
    "curation.weights_remote": "curation.weights.remote",
    "model.activation_memory": "model.network.activation_memory",
    "model.attention": "model.network.attention",
    "model.checkpoints": "model.network.checkpoints",
    "model.embedding": "model.network.embedding",
    "model.evaluate_cli": "model.commands.evaluate",
    "model.key_layouts": "model.network.key_layouts",
    "model.onednn": "model.network.onednn",
    "model.resnet": "model.network.resnet",
    "model.sample_cli": "model.commands.sample",
    "model.sample_list": "model.commands.sample_list",
    "model.sample_options": "model.commands.sample_options",
    "model.sample_run": "model.commands.sample_run",
    "model.study_cli": "model.commands.study",
    "model.train_cli": "model.commands.train",
    "model.training.adamw": "model.training.step.adamw",
    "model.training.checkpoint": "model.training.checkpoints.checkpoint",
    "model.training.config": "model.training.run_file.config",
    "model.training.config_file": "model.training.run_file.config_file",
    "model.training.cost": "model.training.step.cost",
    "model.training.data_sources": "model.training.run_file.data_sources",
    "model.training.ema": "model.training.step.ema",
    "model.training.encode": "model.training.step.encode",
    "model.training.export": "model.training.checkpoints.export",
    "model.training.gradients": "model.training.step.gradients",
    "model.training.held_out": "model.training.reports.held_out",
    "model.training.latents_check": "model.training.stage_data.latents_check",
    "model.training.metrics": "model.training.reports.metrics",
    "model.training.muon": "model.training.step.muon",
    "model.training.on_demand": "model.training.checkpoints.on_demand",
    "model.training.on_ray": "model.training.launch.on_ray",
    "model.training.ordered_reduce": "model.training.step.ordered_reduce",
    "model.training.parallelize": "model.training.step.parallelize",
    "model.training.precompute": "model.training.stage_data.precompute",
    "model.training.presets": "model.training.run_file.presets",
    "model.training.preview": "model.training.reports.preview",
    "model.training.recipe": "model.training.run_file.recipe",
    "model.training.run_data": "model.training.stage_data.run_data",
    "model.training.sample_check": "model.training.stage_data.sample_check",
    "model.training.stage_shards": "model.training.stage_data.stage_shards",
    "model.training.stalls": "model.training.launch.stalls",
    "model.training.starting_point": "model.training.checkpoints.starting_point",
    "model.training.validate": "model.training.reports.validate",
    "model.training.validation": "model.training.reports.validation",
    "model.unet": "model.network.unet",
    "model.unet_config": "model.network.unet_config",
    "model.weight_files": "model.network.weight_files",
    "model.work_share": "model.commands.work_share",
    "pipelines.ablate": "pipelines.ablation.subsets",
    "pipelines.catalog.cache": "pipelines.catalog.queries.cache",
    "pipelines.catalog.corrected_columns": "pipelines.catalog.rows.corrected_columns",
    "pipelines.catalog.corrected_rows": "pipelines.catalog.rows.corrected_rows",
    "pipelines.catalog.corrected_scores": "pipelines.catalog.rows.corrected_scores",
    "pipelines.catalog.correcting": "pipelines.catalog.choices.corrections",
    "pipelines.catalog.decide": "pipelines.catalog.decisions.files",
    "pipelines.catalog.diff": "pipelines.catalog.decisions.diff",
    "pipelines.catalog.display": "pipelines.catalog.words.display",
    "pipelines.catalog.editing": "pipelines.catalog.choices.manual_edits",
    "pipelines.catalog.edits": "pipelines.catalog.rows.journal",
    "pipelines.catalog.examples": "pipelines.catalog.search.examples",
    "pipelines.catalog.find": "pipelines.catalog.search.find",
    "pipelines.catalog.footage.by_clip": "pipelines.catalog.choices.by_clip",
    "pipelines.catalog.footage.follow": "pipelines.catalog.choices.clip_changes",
    "pipelines.catalog.footage.following": "pipelines.catalog.choices.pending_changes",
    "pipelines.catalog.footage.writes": "pipelines.catalog.choices.writes",
    "pipelines.catalog.formatting": "pipelines.catalog.words.formatting",
    "pipelines.catalog.given_rules": "pipelines.catalog.decisions.given_rules",
    "pipelines.catalog.identity": "pipelines.catalog.tables.identity",
    "pipelines.catalog.listing": "pipelines.catalog.search.listing",
    "pipelines.catalog.media": "pipelines.catalog.tables.media",
    "pipelines.catalog.missing_captions": "pipelines.catalog.decisions.missing_captions",
    "pipelines.catalog.parted_scores": "pipelines.catalog.queries.parted_scores",
    "pipelines.catalog.parts": "pipelines.catalog.rows.parts",
    "pipelines.catalog.preview": "pipelines.catalog.queries.preset_preview",
    "pipelines.catalog.reason_words": "pipelines.catalog.words.reasons",
    "pipelines.catalog.retimed": "pipelines.catalog.rows.corrected_times",
    "pipelines.catalog.sample": "pipelines._released.sample",
    "pipelines.catalog.saved_rows": "pipelines.catalog.decisions.row_updates",
    "pipelines.catalog.selection": "pipelines.catalog.search.selection",
    "pipelines.catalog.sets": "pipelines.catalog.decisions.sets",
    "pipelines.catalog.snapshot": "pipelines.catalog.queries.snapshot",
    "pipelines.catalog.splits": "pipelines.catalog.decisions.splits",
    "pipelines.catalog.spreadsheet": "pipelines.catalog.words.spreadsheet",
    "pipelines.catalog.tables.sample": "pipelines._released.sample",
    "pipelines.catalog.timeline": "pipelines.catalog.words.timeline",
    "pipelines.catalog.towers": "pipelines.catalog.search.towers",
    "pipelines.catalog.unfinished": "pipelines.catalog.tables.unfinished",
    "pipelines.catalog.vectors": "pipelines.catalog.search.vectors",
    "pipelines.cli": "pipelines.commands.main",
    "pipelines.clip_cli": "pipelines.commands.clip",
    "pipelines.cluster": "pipelines.job.cluster.connection",
    "pipelines.commit": "pipelines.job.store.commit",
    "pipelines.contents": "pipelines.job.sources.contents",
    "pipelines.curate": "pipelines.job.curate",
    "pipelines.curate_cli": "pipelines.commands.curate",
    "pipelines.cuts_cli": "pipelines.commands.cuts",
    "pipelines.cuts_lines": "pipelines.commands.cuts_lines",
    "pipelines.dashboard.find_page": "pipelines._released.find_page",
    "pipelines.dashboard.trainer_dialog": "pipelines._released.trainer_dialog",
    "pipelines.dashboard_cli": "pipelines.commands.dashboard",
    "pipelines.dataset": "pipelines.catalog.dataset",
    "pipelines.decide": "pipelines.catalog.decisions.files",
    "pipelines.decide_cli": "pipelines.commands.decide",
    "pipelines.demo": "pipelines.commands.demo",
    "pipelines.diff": "pipelines.catalog.decisions.diff",
    "pipelines.duplicates": "pipelines.job.store.duplicates",
    "pipelines.figures": "pipelines.report.figures",
    "pipelines.film_bar": "pipelines.commands.film_bar",
    "pipelines.graph": "pipelines._released.graph",
    "pipelines.inputs": "pipelines.job.sources.inputs",
    "pipelines.job.changes": "pipelines.job.spec.changes",
    "pipelines.job.commit": "pipelines.job.store.commit",
    "pipelines.job.concept": "pipelines.changes.concept",
    "pipelines.job.contents": "pipelines.job.sources.contents",
    "pipelines.job.duplicates": "pipelines.job.store.duplicates",
    "pipelines.job.execution.balance": "pipelines._released.pools",
    "pipelines.job.execution.cluster": "pipelines.job.cluster.connection",
    "pipelines.job.execution.gpus": "pipelines._released.pools",
    "pipelines.job.execution.growth": "pipelines._released.pools",
    "pipelines.job.execution.placement": "pipelines.job.resources.placement",
    "pipelines.job.execution.pools": "pipelines._released.pools",
    "pipelines.job.execution.ray_jobs": "pipelines.job.cluster.ray_jobs",
    "pipelines.job.execution.shares": "pipelines.job.execution.division",
    "pipelines.job.execution.supervisor": "pipelines.job.cluster.supervisor",
    "pipelines.job.folder": "pipelines.job.sources.folder",
    "pipelines.job.former_models": "pipelines.job.spec.former_models",
    "pipelines.job.graph": "pipelines._released.graph",
    "pipelines.job.growth": "pipelines._released.pools",
    "pipelines.job.inputs": "pipelines.job.sources.inputs",
    "pipelines.job.lease": "curation.dataset.lease",
    "pipelines.job.live": "pipelines.job.status.live",
    "pipelines.job.merging": "pipelines.changes.merging",
    "pipelines.job.merging.merge": "pipelines.changes.merging.merge",
    "pipelines.job.metrics": "pipelines.job.status.metrics",
    "pipelines.job.processes": "pipelines._released.processes",
    "pipelines.job.progress": "pipelines.job.status.progress",
    "pipelines.job.ray_jobs": "pipelines.job.cluster.ray_jobs",
    "pipelines.job.released": "pipelines._released",
    "pipelines.job.released.graph": "pipelines._released.graph",
    "pipelines.job.released.processes": "pipelines._released.processes",
    "pipelines.job.released.stages": "pipelines._released.stages",
    "pipelines.job.removal": "pipelines.changes.removal",
    "pipelines.job.removal.decisions": "pipelines.changes.removal.decisions",
    "pipelines.job.removal.media": "pipelines.changes.removal.media",
    "pipelines.job.removal.parts": "pipelines.changes.removal.parts",
    "pipelines.job.removal.plan": "pipelines.changes.removal.plan",
    "pipelines.job.removal.prune": "pipelines.changes.removal.prune",
    "pipelines.job.removal.remove": "pipelines.changes.removal.remove",
    "pipelines.job.removal.shards": "pipelines.changes.removal.shards",
    "pipelines.job.small_sources": "pipelines.job.store.small_sources",
    "pipelines.job.spec_template": "pipelines.job.spec.spec_template",
    "pipelines.job.stages": "pipelines._released.stages",
    "pipelines.job.spill": "pipelines.catalog.tables.spill",
    "pipelines.job.store.files": "pipelines.catalog.tables.files",
    "pipelines.job.store.join": "pipelines.changes.join",
    "pipelines.job.supervisor": "pipelines.job.cluster.supervisor",
    "pipelines.job.survey": "pipelines.job.sources.survey",
    "pipelines.job.units": "pipelines.job.spec.units",
    "pipelines.job.unscored": "pipelines.job.store.unscored",
    "pipelines.lease": "curation.dataset.lease",
    "pipelines.live": "pipelines.job.status.live",
    "pipelines.metrics": "pipelines.job.status.metrics",
    "pipelines.models_cli": "pipelines.commands.models",
    "pipelines.plan": "pipelines.job.plan",
    "pipelines.plan_cli": "pipelines.commands.plan",
    "pipelines.preflight": "pipelines.job.preflight",
    "pipelines.progress": "pipelines.job.status.progress",
    "pipelines.ray_jobs": "pipelines.job.cluster.ray_jobs",
    "pipelines.results": "pipelines.catalog",
    "pipelines.results.ablate": "pipelines.ablation.subsets",
    "pipelines.results.ablation": "pipelines.ablation",
    "pipelines.results.ablation.draws": "pipelines.ablation.draws",
    "pipelines.results.ablation.page": "pipelines.ablation.page",
    "pipelines.results.ablation.raters": "pipelines.ablation.raters",
    "pipelines.results.ablation.study": "pipelines.ablation.study",
    "pipelines.results.ablation.trials": "pipelines.ablation.trials",
    "pipelines.results.ablation.verdict": "pipelines.ablation.verdict",
    "pipelines.results.decide": "pipelines.catalog.decisions.files",
    "pipelines.results.diff": "pipelines.catalog.decisions.diff",
    "pipelines.results.export": "pipelines.export.shards.write",
    "pipelines.results.figures": "pipelines.report.figures",
    "pipelines.results.find": "pipelines.catalog.search.find",
    "pipelines.results.report": "pipelines.report.page",
    "pipelines.results.sets": "pipelines.catalog.decisions.sets",
    "pipelines.results.trainers": "pipelines.export.trainers",
    "pipelines.results.trainers.all": "pipelines.export.trainers.all",
    "pipelines.results.trainers.captions": "pipelines.export.trainers.captions",
    "pipelines.results.trainers.diffusion_pipe": "pipelines.export.trainers.diffusion_pipe",
    "pipelines.results.trainers.finetrainers": "pipelines.export.trainers.finetrainers",
    "pipelines.results.trainers.folder": "pipelines.export.trainers.folder",
    "pipelines.results.trainers.lengths": "pipelines.export.trainers.lengths",
    "pipelines.results.trainers.ltx": "pipelines.export.trainers.ltx",
    "pipelines.results.trainers.musubi_tuner": "pipelines.export.trainers.musubi_tuner",
    "pipelines.results.trainers.plan": "pipelines.export.trainers.plan",
    "pipelines.results.trainers.run": "pipelines.export.trainers.run",
    "pipelines.results.trainers.simpletuner": "pipelines.export.trainers.simpletuner",
    "pipelines.results.trainers.sizes": "pipelines.export.trainers.sizes",
    "pipelines.results.trainers.target": "pipelines.export.trainers.target",
    "pipelines.results.trainers.write": "pipelines.export.trainers.write",
    "pipelines.results.vectors": "pipelines.catalog.search.vectors",
    "pipelines.score": "pipelines.job.score",
    "pipelines.score_cli": "pipelines.commands.score",
    "pipelines.serve_cli": "pipelines.commands.serve",
    "pipelines.spec": "pipelines.job.spec",
    "pipelines.spec_cli": "pipelines.commands.spec",
    "pipelines.submit_cli": "pipelines.commands.submit",
    "pipelines.survey": "pipelines.job.sources.survey",
    "pipelines.units": "pipelines.job.spec.units",
    "pipelines.unscored": "pipelines.job.store.unscored",
    "workers.captions": "workers._released.model_actors",
    "workers.flow": "workers._released.model_actors",
    "workers.images": "workers._released.model_actors",
    "workers.model_actors": "workers._released.model_actors",
    "workers.segments": "workers._released.segments",
    "workers.text": "workers._released.model_actors",
}
"""Old name: new name."""
_PACKAGES = {name.rpartition(".")[0] for name in MOVED}
"""Those among them that were packages, whose modules may have gone to different places."""


class _Moved(MetaPathFinder, Loader):
    """Finds a module by its old name."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname not in MOVED:
            return None
        _warn(fullname, MOVED[fullname])
        if fullname in _PACKAGES:
            return ModuleSpec(fullname, _MovedPackage(), is_package=True)
        now = importlib.util.find_spec(MOVED[fullname])
        assert now is not None
        return ModuleSpec(fullname, self, origin=now.origin)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = importlib.import_module(MOVED[spec.name])
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        # It has run under its new name. Only its spec is no longer its own: the import system has put ours there.
        assert module.__spec__ is not None
        module.__spec__ = module.__spec__.loader_state

    def get_code(self, fullname: str) -> CodeType | None:
        """What `python -m` runs."""
        spec = importlib.util.find_spec(MOVED[fullname])
        assert spec is not None
        loader: Any = spec.loader
        code: CodeType | None = loader.get_code(spec.name)
        return code


class _MovedPackage(Loader):
    """An empty package under the old name: `from package import module` then looks for the module's old name."""

    def exec_module(self, module: ModuleType) -> None:
        def get(name: str) -> Any:
            if f"{module.__name__}.{name}" in MOVED:
                return importlib.import_module(f"{module.__name__}.{name}")
            if name.startswith("__"):
                raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
            return getattr(importlib.import_module(MOVED[module.__name__]), name)

        vars(module)["__getattr__"] = get


def install() -> None:
    """Let old names be found. Before all other finders: a folder that an update left behind empty is none of them."""
    if not any(isinstance(finder, _Moved) for finder in sys.meta_path):
        sys.meta_path.insert(0, _Moved())


def former(here: str, there: str) -> Callable[[str], Any]:
    """A `__getattr__` for the module `here`, which offers names that are now in the module `there`."""

    def get(name: str) -> Any:
        # `from package import module` asks for an attribute first: then nothing is loaded for it.
        is_module = "__path__" in vars(sys.modules[here]) and importlib.util.find_spec(f"{here}.{name}")
        if not (is_module or name.startswith("__")):
            module = importlib.import_module(there)
            if hasattr(module, name):
                _warn(f"{here}.{name}", f"{there}.{name}")
                return getattr(module, name)
        raise AttributeError(f"module {here!r} has no attribute {name!r}")

    return get


def _warn(old: str, new: str) -> None:
    is_private = "._" in new
    warnings.warn(f"{old} is deprecated" if is_private else f"{old} is now {new}", DeprecationWarning, stacklevel=3)
