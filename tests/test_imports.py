"""Imports point one way, and a leading underscore means private."""

import ast
import functools
import graphlib
import importlib.metadata
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.quick
ROOT = Path(__file__).parents[1]
CORE = "hooks errors catalog spec export report inputs store job"
FEATURES = "choices search selection trainers changes ablation"
FRONT_ENDS = "api dashboard service commands"
"""The layers of `pipelines`, from the bottom. So the core imports no feature."""
FOLDERS = {
    "curation": (
        "version machine watchdog environment scratch own_packages ray_usage gpu gpu_peaks precision plural "
        "url_secrets advice addresses errors images bounded_json data_files stored_records weights fetch storage lists "
        "video cuts clips scoring scorers dataset rules source cluster runs"
    ),
    # The other actors come after these.
    "workers": "cpu_clock wire child node_check ledger tasks rendering "
    "_isolated scoring source_files source writer process preload preload_text",
    "pipelines": f"{CORE} {FEATURES} {FRONT_ENDS}",
    "model": (
        "errors permissions _device _autoencoder network conditioning diffusion data video_io tasks training families "
        "evaluation world api commands"
    ),
    "clipmill": "",
}
"""Each may import those before it, and none after it."""
CATALOG = "words dataset tables migrations inputs transaction outputs rows scores verdicts statistics decisions queries"
"""The same inside `pipelines.catalog`."""
TRAINING = (
    "migrations _groups run_file output_lock _output stage_data step family checkpoints launch reports _adapters "
    "save_schedule stage export validation _captions _checks run tools ray_launch"
)
"""The same inside `model.training`."""
OF_NO_MODEL = (
    "model.training",
    "model.data",
    "model.errors",
    "model.permissions",
    "model.video_io",
    "model._device",
    "model._autoencoder",
)
"""All of `model` that the trainer's engine may import."""
KNOWS = {
    "curation": set(),
    "workers": {"curation"},
    "pipelines": {"curation", "workers"},
    "model": {"curation"},
    "clipmill": {"curation", "pipelines", "model"},
}
"""Packages that a package may import."""
TABLES = {"curation.weights.implementations", "pipelines.commands.main", "pipelines.commands._doctor"}
TABLES |= {"curation.weights._language_models", "pipelines"}
TABLES |= {"model.training.family"}
"""Tables of models, families, commands, checks and hooks. Their entries may be anywhere."""
PROGRAMS = {"pipelines.commands.main", "model.commands.trial", "model.commands.for_service"}
PROGRAMS |= {"model.commands.sample_pair"}
"""Modules that are named to be run with `python -m`, in a process of their own."""
UNDECLARED = {
    "fastapi": "nicegui is built on it",
    "starlette": "nicegui is built on it",
    "uvicorn": "nicegui is built on it",
    "huggingface_hub": "transformers is built on it",
    "tokenizers": "transformers is built on it",
    "ftfy": "open_clip's tokenizer, which ours must equal, uses it",
    "requests": "Ray's job client, which we extend, uses it",
    "botocore": "s3fs is built on it",
    "pandas": "only for `to_pandas`; Ray Data needs it",
    "lpips": "optional, and the error names it",
    "opentelemetry": "optional, and the error names it",
}
OF_LIBRARIES = {"_asdict", "_fields", "_make", "_replace", "_do_request"}
"""Of named tuples, and the method of Ray's job client that a subclass of ours overrides."""


@functools.cache
def modules() -> dict[str, Path]:
    files = [path for package in FOLDERS for path in (ROOT / package).rglob("*.py")]
    return {".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path for path in files}


@functools.cache
def syntax_trees() -> dict[str, ast.Module]:
    return {name: ast.parse(path.read_text()) for name, path in modules().items()}


def is_package(name: str) -> bool:
    return ROOT.joinpath(*name.split(".")).is_dir()


def stated(tree: ast.AST) -> set[str]:
    """Modules and names in import statements, also those for types and inside functions."""
    found: set[str] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module:
            found |= {node.module, *(f"{node.module}.{each.name}" for each in node.names)}
        elif isinstance(node, ast.Import):
            found |= {each.name for each in node.names}
    return {name for name in found if name.partition(".")[0] in FOLDERS}


def named(tree: ast.AST) -> set[str]:
    """Modules that a string names, as `module` or `module:attribute`."""
    strings = [node.value for node in ast.walk(tree) if isinstance(node, ast.Constant)]
    found = {text.partition(":")[0] for text in strings if isinstance(text, str) and "." in text}
    return found & modules().keys()


@functools.cache
def imported(name: str) -> set[str]:
    """The modules of this project that one needs. Importing a package by name counts for all that is in it."""
    tree = syntax_trees()[name]
    found = stated(tree) & modules().keys()
    if name not in TABLES:
        for other in named(tree) - PROGRAMS:
            found |= {each for each in modules() if is_inside(each, other)}
    return found - {name}


def is_inside(name: str, package: str) -> bool:
    return f"{name}.".startswith(f"{package}.")


def is_private(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__")


def owner(dotted: str) -> str | None:
    """The package to which a dotted name is private: that of its last private module, or of the module that has it."""
    parts = dotted.split(".")
    private = [number for number, part in enumerate(parts) if is_private(part)]
    if not private:
        return None
    before = ".".join(parts[: private[-1]])
    return before if is_package(before) else before.rpartition(".")[0]


def test_no_module_imports_itself_by_way_of_others() -> None:
    arrows = {name: {other for other in imported(name) if not is_package(other)} for name in modules()}
    graphlib.TopologicalSorter(arrows).prepare()  # raises CycleError, which names the modules


def test_no_folder_imports_one_that_comes_after_it() -> None:
    wrong = []
    for name in modules():
        package, _, inside = name.partition(".")
        order = FOLDERS[package].split()
        place = {each: number for number, each in enumerate(order)}
        for other in imported(name):
            its_package, _, its_inside = other.partition(".")
            folder, its_folder = inside.partition(".")[0], its_inside.partition(".")[0]
            if its_package != package:
                allowed = its_package in KNOWS[package]
            elif inside and its_inside and folder != its_folder:
                allowed = place.get(its_folder, len(order)) < place.get(folder, len(order))
            else:
                allowed = True
            if not allowed:
                wrong.append(f"{name} imports {other}")
    assert not wrong, "\n".join(sorted(wrong))


def upward_imports(package: str, order: str) -> list[tuple[str, str]]:
    inside = [name for name in modules() if name.startswith(f"{package}.")]
    place = {name: order.split().index(name.split(".")[2]) for name in inside}
    return [(name, other) for name in inside for other in imported(name) if place.get(other, 0) > place[name]]


def test_no_folder_of_the_catalog_imports_one_that_comes_after_it() -> None:
    assert not upward_imports("pipelines.catalog", CATALOG)


def test_no_part_of_the_trainer_imports_one_that_comes_after_it() -> None:
    assert not upward_imports("model.training", TRAINING)


def test_the_trainers_engine_imports_no_network_loss_or_task() -> None:
    engine = [name for name in modules() if is_inside(name, "model.training")]
    of_model = [(name, other) for name in engine for other in imported(name) if is_inside(other, "model")]
    assert not [(name, other) for name, other in of_model if not any(is_inside(other, each) for each in OF_NO_MODEL)]


def test_importing_the_trainers_engine_loads_no_network() -> None:
    program = "import sys, model.training.run; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, capture_output=True, text=True)
    of_models = ("model.network", "model.tasks", "model.families", "model.conditioning.latents", "diffusers")
    assert not [name for name in loaded.stdout.split() if name.startswith(of_models)]


def module_attributes(tree: ast.AST) -> set[str]:
    """`package.module.name` for each `module.name` whose module was imported with `from package import module`."""
    known = {
        each.asname or each.name: f"{node.module}.{each.name}"
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom)
        for each in node.names
        if f"{node.module}.{each.name}" in modules()
    }
    return {
        f"{known[node.value.id]}.{node.attr}"
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in known
    }


def test_nothing_outside_a_package_uses_its_private_modules_and_names() -> None:
    wrong = []
    for name, tree in syntax_trees().items():
        if is_inside(name, "model"):
            continue
        for used in stated(tree) | named(tree) | module_attributes(tree):
            package = owner(used)
            if package and not is_inside(name, package):
                wrong.append(f"{name} uses {used}")
    assert not wrong, "\n".join(sorted(wrong))


def private_attributes(cls: ast.ClassDef) -> set[str]:
    """Those that a class defines: methods, fields, and what it assigns to `self`."""
    found = {node.name for node in cls.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    fields = [node for node in cls.body if isinstance(node, ast.Assign | ast.AnnAssign)]
    found |= {node.id for field in fields for node in ast.walk(field) if isinstance(node, ast.Name)}
    for node in ast.walk(cls):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self":
            found.add(node.attr)
    return set(filter(is_private, found)) - OF_LIBRARIES


def foreign_attributes(node: ast.AST, own: frozenset[str] = frozenset()) -> Iterator[ast.Attribute]:
    """Uses of a private attribute outside the class that defines it."""
    if isinstance(node, ast.ClassDef):
        own |= private_attributes(node)
    is_foreign = isinstance(node, ast.Attribute) and is_private(node.attr) and node.attr not in own
    if is_foreign and ast.unparse(node.value) not in ("self", "cls", "super()"):
        yield node
    for child in ast.iter_child_nodes(node):
        yield from foreign_attributes(child, own)


def test_nothing_reads_the_private_attribute_of_another_object() -> None:
    """Of this project's objects: where a library has no public way, the code says so."""
    trees = {name: tree for name, tree in syntax_trees().items() if not is_inside(name, "model")}
    classes = [node for tree in trees.values() for node in ast.walk(tree) if isinstance(node, ast.ClassDef)]
    ours = set().union(*map(private_attributes, classes))
    wrong = [
        f"{name}:{node.lineno} uses {ast.unparse(node)}"
        for name, tree in trees.items()
        for node in foreign_attributes(tree)
        if node.attr in ours
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("code", "found"),
    [
        ("import_module('curation.video.probe')", {"curation.video.probe"}),
        ("LOADER = 'curation.video.probe:probe'", {"curation.video.probe"}),
    ],
)
def test_imports_made_by_name_are_seen(code: str, found: set[str]) -> None:
    assert named(ast.parse(code)) == found


def test_an_attribute_is_private_to_its_class() -> None:
    code = "class A:\n def _own(self, other): return other._own, other._foreign, self._inherited\nA()._own"
    assert [ast.unparse(node) for node in foreign_attributes(ast.parse(code))] == ["other._foreign", "A()._own"]


def test_every_library_that_the_source_imports_is_declared() -> None:
    """One that comes only with another library can go with its next release."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [each for name, extra in project["optional-dependencies"].items() if name != "dev" for each in extra]
    declared = {normalized(re.split(r"[^\w.-]", each)[0]) for each in [*project["dependencies"], *extras]}
    nodes = [node for tree in syntax_trees().values() for node in ast.walk(tree)]
    names = {node.module for node in nodes if isinstance(node, ast.ImportFrom) and not node.level}
    names |= {each.name for node in nodes if isinstance(node, ast.Import) for each in node.names}
    libraries = {name.partition(".")[0] for name in names} - sys.stdlib_module_names - FOLDERS.keys()
    providers = importlib.metadata.packages_distributions()
    undeclared = {name for name in libraries if not declared & set(map(normalized, providers.get(name, ())))}
    assert undeclared <= UNDECLARED.keys()


def normalized(distribution: str) -> str:
    return re.sub(r"[-_.]+", "-", distribution).lower()


def test_a_job_and_the_service_do_not_import_ray_before_they_know_its_token() -> None:
    """Ray reads how to authenticate when it is imported."""
    code = "import sys, pipelines.api.whole_job, pipelines.service.app; sys.exit('ray' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT).returncode == 0


def test_importing_the_job_loads_only_the_core() -> None:
    code = "import sys, pipelines.job.curate; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert {name.split(".")[1] for name in loaded.split() if name.startswith("pipelines.")} <= set(CORE.split())
