"""What is deployed from: every file is checked by the tool that reads it, as far as it can be had here."""

import json
import re
import shutil
import subprocess
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator
from fnmatch import fnmatch
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import click
import jsonschema
import kubernetes_validate
import pytest
import yaml

from pipelines.commands.curate import resolve
from pipelines.commands.main import main
from pipelines.job.cluster.node import PORTS
from pipelines.job.resources.nodes import MOST_CPUS, MOST_GPUS
from pipelines.spec import parse_spec

DEPLOY = Path(__file__).parents[2] / "deploy"
MANIFESTS = sorted((DEPLOY / "kubernetes").glob("*.yaml"))
KUBERNETES = "1.33"


def documents(path: Path) -> list[dict[str, Any]]:
    return [each for each in yaml.safe_load_all(path.read_text()) if each]


def pods(resource: Any) -> Iterator[dict[str, Any]]:
    """The pod templates anywhere in a resource."""
    if isinstance(resource, dict):
        if isinstance(resource.get("spec"), dict) and "containers" in resource["spec"]:
            yield resource
        for each in resource.values():
            yield from pods(each)
    elif isinstance(resource, list):
        for each in resource:
            yield from pods(each)


@pytest.mark.parametrize("name", ["Dockerfile", "Dockerfile.gpu"])
def test_dockerfiles_pass_hadolint(name: str) -> None:
    binary = Path(sys.executable).parent / "hadolint"
    result = subprocess.run([binary, DEPLOY / name], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout
    assert result.stdout == ""


@pytest.mark.parametrize("name", ["Dockerfile", "Dockerfile.gpu"])
def test_dockerfiles_copy_what_the_installation_needs(name: str) -> None:
    text = (DEPLOY / name).read_text()
    root = DEPLOY.parent
    allowed = re.findall(r"^!(.*)$", (root / ".dockerignore").read_text(), re.MULTILINE)
    copied = {path for pattern in allowed for path in root.glob(pattern)}
    read = re.findall(r'\$here/(\w[^"]*)', (DEPLOY / "install.sh").read_text())
    assert copied >= {root / "pyproject.toml", *(DEPLOY / each for each in read)}
    assert copied >= {path.parent for path in root.glob("*/__init__.py")}
    assert DEPLOY not in copied, "compose keeps its secrets there"
    assert "USER 1000" in text
    for script in ("install.sh", "system-packages.sh", "seaweedfs.sh", "ray"):
        subprocess.run(["sh", "-n", DEPLOY / script], check=True)


def test_the_gpu_image_and_the_training_pods_have_what_nccl_needs_for_rdma() -> None:
    installed = re.search(r"apt-get install (.*)", (DEPLOY / "Dockerfile.gpu").read_text())
    assert installed
    assert {"libibverbs1", "ibverbs-providers"} <= set(installed[1].split())
    _, cluster = documents(DEPLOY / "kubernetes" / "raycluster.yaml")
    [group] = [each for each in cluster["spec"]["workerGroupSpecs"] if each["groupName"] == "train"]
    limits = group["template"]["spec"]["containers"][0]["resources"]["limits"]
    assert limits["nvidia.com/gpu"] == "8"
    assert any(name.startswith("rdma/") for name in limits)


@pytest.mark.parametrize("unit", ["ray", "worker"])
def test_the_units_that_start_ranks_may_lock_memory_for_rdma(unit: str) -> None:
    assert "LimitMEMLOCK=infinity" in (DEPLOY / "systemd" / f"clipmill-{unit}.service").read_text().splitlines()


def test_the_images_have_every_extra_that_users_need() -> None:
    extras = tomllib.loads((DEPLOY.parent / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    [installed] = re.findall(r"\.\.\[(.+)\]", (DEPLOY / "install.sh").read_text())
    assert set(installed.split(",")) == {name for name in extras if extras[name]} - {"dev"}


def test_compose_for_gpus_needs_no_cpu_image_and_gives_ray_the_cards() -> None:
    plain, gpu = (yaml.safe_load((DEPLOY / f"compose{kind}.yaml").read_text())["services"] for kind in ("", ".gpu"))
    assert set(gpu) == {name for name, service in plain.items() if "clipmill:cpu" in service["image"]}
    [device] = gpu["ray"]["deploy"]["resources"]["reservations"]["devices"]
    assert device["capabilities"] == ["gpu"]


def test_cpu_and_gpu_images_can_join_one_cluster() -> None:
    """Ray refuses a node with another Python or another Ray."""
    cpu, gpu = (re.findall(r"(?m)^FROM .*", (DEPLOY / name).read_text()) for name in ("Dockerfile", "Dockerfile.gpu"))
    assert cpu == gpu
    named = {version for path in MANIFESTS for version in re.findall(r'rayVersion: "(.*)"', path.read_text())}
    assert named == set(re.findall(r"(?m)^ray==(.*)", (DEPLOY / "constraints-cpu.txt").read_text()))


@pytest.mark.parametrize("path", MANIFESTS, ids=lambda path: path.stem)
def test_kubernetes_resources_keep_to_their_schemas(path: Path) -> None:
    for resource in documents(path):
        if resource["apiVersion"] != "ray.io/v1":
            kubernetes_validate.validate(resource, KUBERNETES, strict=True)
        for pod in pods(resource):  # those inside KubeRay's resources, too
            named = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"} | pod.get("metadata", {})}
            kubernetes_validate.validate(named | {"spec": pod["spec"]}, KUBERNETES, strict=True)


@pytest.mark.parametrize("name", ["raycluster", "rayjob", "rayservice"])
def test_kuberays_resources_keep_to_the_schemas_of_the_version_that_they_name(name: str) -> None:
    """The schemas are those of KubeRay's CRDs (Apache-2.0), without descriptions and pods."""
    schemas = json.loads((Path(__file__).parent / "kuberay-1.6.2.json").read_text())
    path = DEPLOY / "kubernetes" / f"{name}.yaml"
    assert "Needs KubeRay 1.6 or newer" in path.read_text()
    [resource] = [each for each in documents(path) if each["apiVersion"] == "ray.io/v1"]
    jsonschema.validate(resource["spec"], _closed(schemas[resource["kind"]]))
    clusters = [resource["spec"].get(key) for key in ("rayClusterSpec", "rayClusterConfig")]
    cluster = next((each for each in clusters if each), resource["spec"])
    token = pods_token(resource)
    assert cluster["authOptions"] == {"mode": "token", "secretName": token}, "else KubeRay makes another secret"


@pytest.mark.parametrize("name", ["raycluster", "rayjob", "rayservice"])
def test_a_cluster_defines_the_volume_claims_that_it_mounts(name: str) -> None:
    path = DEPLOY / "kubernetes" / f"{name}.yaml"
    defined = {each["metadata"]["name"] for each in documents(path) if each["kind"] == "PersistentVolumeClaim"}
    assert set(re.findall(r"claimName: ([\w-]+)", path.read_text())) == defined


@pytest.mark.parametrize("name", ["raycluster", "rayjob", "rayservice"])
def test_the_head_says_what_the_cluster_may_grow_to(name: str) -> None:
    from ray.autoscaler._private.kuberay.autoscaling_config import _get_custom_resources

    path = DEPLOY / "kubernetes" / f"{name}.yaml"
    [resource] = [each for each in documents(path) if each["apiVersion"] == "ray.io/v1"]
    spec = resource["spec"]
    spec = spec.get("rayClusterSpec") or spec.get("rayClusterConfig") or spec
    most: Counter[str] = Counter()
    for group in spec["workerGroupSpecs"]:
        limits = group["template"]["spec"]["containers"][0]["resources"]["limits"]
        most[MOST_CPUS] += 0 if "nvidia.com/gpu" in limits else group["maxReplicas"] * int(limits["cpu"])
        most[MOST_GPUS] += group["maxReplicas"] * int(limits.get("nvidia.com/gpu", 0))
    most[MOST_CPUS] += int(spec["headGroupSpec"]["rayStartParams"]["num-cpus"])
    said = _get_custom_resources({}, spec["headGroupSpec"]["rayStartParams"], "head")
    assert said == most


@pytest.mark.parametrize(("more_cpus", "gpu_pods"), [(0, 0), (96, 8)])
def test_the_declared_cpus_start_no_gpu_pod(more_cpus: int, gpu_pods: int) -> None:
    """On the scheduler of Ray's autoscaler, with its own reading of the manifest."""
    from ray.autoscaler._private.kuberay.autoscaling_config import _derive_autoscaling_config_from_ray_cr
    from ray.autoscaler.v2.instance_manager.config import AutoscalingConfig
    from ray.autoscaler.v2.scheduler import ResourceDemandScheduler, SchedulingRequest
    from ray.autoscaler.v2.utils import ResourceRequestUtil

    _, cluster = documents(DEPLOY / "kubernetes" / "raycluster.yaml")
    config = AutoscalingConfig(_derive_autoscaling_config_from_ray_cr(cluster), skip_content_hash=True)
    groups = config.get_node_type_configs()
    head = groups.pop("headgroup").resources
    actors = [ResourceRequestUtil.make({"CPU": 1})] * int(head[MOST_CPUS] - head["CPU"] + more_cpus)
    request = SchedulingRequest(
        disable_launch_config_check=True,
        node_type_configs=groups,
        resource_requests=ResourceRequestUtil.group_by_count(actors),
    )
    started = {each.instance_type: each.count for each in ResourceDemandScheduler().schedule(request).to_launch}
    assert (started["cpu"], started.get("gpu", 0)) == (50, gpu_pods)


@pytest.mark.parametrize("name", ["raycluster", "rayjob", "rayservice", "partitions"])
def test_rays_object_store_fits_into_shared_memory(name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """KubeRay gives a pod without a /dev/shm one of the size of its memory (`addEmptyDir` in common/pod.go)."""
    from ray._private import services, utils

    for resource in documents(DEPLOY / "kubernetes" / f"{name}.yaml"):
        for pod in pods(resource):
            memory = pod["spec"]["containers"][0]["resources"]["limits"]["memory"]
            own = [each["emptyDir"]["sizeLimit"] for each in pod["spec"]["volumes"] if each["name"] == "shm"]
            assert own or resource["apiVersion"] == "ray.io/v1"
            memory_bytes, shm_bytes = (int(each.removesuffix("Gi")) << 30 for each in (memory, *(own or [memory])))
            monkeypatch.setattr(utils, "get_shared_memory_bytes", lambda size=shm_bytes: size)
            monkeypatch.setattr("ray._common.utils.get_system_memory", lambda size=memory_bytes: size)
            store_bytes = utils.resolve_object_store_memory(memory_bytes)
            assert services.determine_plasma_store_config(store_bytes, str(tmp_path))[0] == "/dev/shm"


@pytest.mark.parametrize("name", ["raycluster", "rayjob", "rayservice", "service"])
def test_all_pods_keep_weights_in_one_place_on_the_shared_volume(name: str) -> None:
    for pod in [pod for resource in documents(DEPLOY / "kubernetes" / f"{name}.yaml") for pod in pods(resource)]:
        [container] = pod["spec"]["containers"]
        environment = {each["name"]: each.get("value") for each in container["env"]}
        assert environment["HF_HOME"] == "/data/cache/huggingface"
        assert environment["CLIPMILL_WEIGHTS"] == "/data/cache/weights"
        assert {"name": "data", "mountPath": "/data"} in container["volumeMounts"]


def _closed(schema: Any) -> Any:
    """The same schema, that refuses keys which it does not name: Kubernetes would drop them."""
    if isinstance(schema, dict):
        found = {key: _closed(value) for key, value in schema.items()}
        return found | ({"additionalProperties": False} if isinstance(schema.get("properties"), dict) else {})
    return [_closed(each) for each in schema] if isinstance(schema, list) else schema


def pods_token(resource: Any) -> str:
    """The secret that all pods of a resource take Ray's token from."""
    [name] = {
        each["valueFrom"]["secretKeyRef"]["name"]
        for pod in pods(resource)
        for container in pod["spec"]["containers"]
        for each in container["env"]
        if each["name"] == "RAY_AUTH_TOKEN"
    }
    return str(name)


@pytest.mark.parametrize("path", MANIFESTS, ids=lambda path: path.stem)
def test_pods_are_bounded_probed_and_unprivileged(path: Path) -> None:
    for pod in [pod for resource in documents(path) for pod in pods(resource)]:
        assert pod["spec"]["securityContext"]["runAsNonRoot"] is True
        for container in pod["spec"]["containers"]:
            assert container["resources"]["limits"].keys() >= {"cpu", "memory"}
            assert container["securityContext"]["allowPrivilegeEscalation"] is False
            if pod["spec"].get("restartPolicy") == "Never":  # a Job's: it serves nobody, and joins no cluster
                continue
            assert container.keys() >= {"livenessProbe", "readinessProbe"}
            environment = {each["name"]: each for each in container["env"]}
            assert environment["RAY_AUTH_MODE"]["value"] == "token"
            assert "secretKeyRef" in environment["RAY_AUTH_TOKEN"]["valueFrom"]


def test_the_network_is_closed_and_every_policy_finds_its_pods() -> None:
    policies = [each for path in MANIFESTS for each in documents(path) if each["kind"] == "NetworkPolicy"]
    closed = {kind for each in policies if each["spec"]["podSelector"] == {} for kind in each["spec"]["policyTypes"]}
    assert closed == {"Ingress", "Egress"}
    labels = [pod["metadata"]["labels"] for path in MANIFESTS for each in documents(path) for pod in pods(each)]
    given_by_kuberay = ("ray.io/node-type", "ray.io/is-ray-node")
    for policy in policies:
        for name, value in policy["spec"]["podSelector"].get("matchLabels", {}).items():
            assert name in given_by_kuberay or any(each.get(name) == value for each in labels), policy["metadata"]


def test_link_local_addresses_are_open_for_dns_only() -> None:
    link_local, ports = ip_network("169.254.0.0/16"), set()
    for policy in documents(DEPLOY / "kubernetes/namespace.yaml"):
        for rule in policy.get("spec", {}).get("egress", ()):
            for block in (peer["ipBlock"] for peer in rule["to"] if "ipBlock" in peer):
                if ip_network(block["cidr"]).overlaps(link_local) and str(link_local) not in block.get("except", ()):
                    ports |= {(each["port"], each["protocol"]) for each in rule["ports"]}
    assert ports == {(53, "UDP"), (53, "TCP")}


@pytest.mark.parametrize("name", ["rayjob.yaml", "rayservice.yaml"])
def test_the_head_keeps_the_labels_by_which_its_stable_service_selects_it(name: str) -> None:
    (head,) = (
        pod
        for pod in pods(documents(DEPLOY / "kubernetes" / name))
        if pod["spec"]["containers"][0]["name"] == "ray-head"
    )
    assert not head["metadata"]["labels"].keys() & {"app.kubernetes.io/name", "app.kubernetes.io/created-by"}


def test_no_secret_is_written_down() -> None:
    for path in [path for path in DEPLOY.rglob("*") if path.is_file() and path.suffix in (".yaml", ".yml", ".service")]:
        for resource in documents(path) if path.suffix != ".service" else []:
            assert not (isinstance(resource, dict) and resource.get("kind") == "Secret"), path
        assert not re.search(r"(password|token|secret|key): *['\"]?[A-Za-z0-9+/]{20,}", path.read_text(), re.I), path


def test_ray_accepts_the_cluster_file() -> None:
    from ray.autoscaler._private.util import prepare_config, validate_config

    found = prepare_config(yaml.safe_load((DEPLOY / "ray-cluster.yaml").read_text()))
    validate_config(found)
    commands = [*found["head_start_ray_commands"], *found["worker_start_ray_commands"]]
    assert all("RAY_AUTH_MODE=token" in each for each in commands if " start " in each)
    for command in [each for each in commands if " start " in each]:
        ports = {name: int(port) for name, port in re.findall(r"--([\w-]+)-port=(\d+)", command)}
        servers = {"node-manager", "object-manager", "runtime-env-agent", "dashboard-agent-grpc"}
        assert all(ports["max-worker"] < ports[name] <= PORTS[-1] for name in servers), "else Ray takes any port"


def test_ray_serve_accepts_the_configuration_of_the_service() -> None:
    from ray.serve.schema import ServeDeploySchema

    from pipelines.service import on_ray_serve

    [service] = [each for each in documents(DEPLOY / "kubernetes" / "rayservice.yaml") if each["kind"] == "RayService"]
    found = ServeDeploySchema.model_validate(yaml.safe_load(service["spec"]["serveConfigV2"]))
    [application] = found.applications
    assert application.import_path == f"{on_ray_serve.__name__}:{on_ray_serve.build.__name__}"
    arguments = on_ray_serve.Arguments(**application.args)
    mounts = [mount["mountPath"] for pod in pods(service) for each in pod["spec"]["containers"]
              for mount in each["volumeMounts"]]  # fmt: skip
    for path in (arguments.datasets, *arguments.inputs, str(arguments.tokens)):
        assert any(path.startswith(f"{mount}/") for mount in mounts), path
    assert service["spec"]["upgradeStrategy"]["type"] == "None"


def test_compose_publishes_on_loopback_only_and_names_what_is_there() -> None:
    found = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    for name, service in found["services"].items():
        for port in service.get("ports", []):
            assert port.startswith("127.0.0.1:"), name
        assert set(service.get("networks", [])) <= found["networks"].keys()
        assert set(service.get("depends_on", [])) <= found["services"].keys()
        assert set(service.get("secrets", [])) <= found["secrets"].keys()
        for volume in service.get("volumes", []):
            source = volume.split(":")[0]
            if source.startswith("./"):
                assert (DEPLOY / source).exists(), volume
            elif not source.startswith("${"):
                assert source in found["volumes"], volume


def test_the_volumes_of_compose_belong_to_who_writes_them() -> None:
    """A new volume takes its owner from the folder of the image that it covers; without one it is root's."""
    compose = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    for name in ("Dockerfile", "Dockerfile.gpu"):
        [owned] = re.findall(r"chown clipmill (.*)$", (DEPLOY / name).read_text(), re.MULTILINE)
        for service in ("ray", "serve"):
            volumes = [each.split(":") for each in compose["services"][service]["volumes"]]
            assert {path for source, path, *_ in volumes if source in compose["volumes"]} <= set(owned.split())


def test_prometheus_reaches_ray_by_whichever_address_it_has() -> None:
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    assert set(services["ray"]["networks"]) <= set(services["prometheus"]["networks"])
    assert set(services["grafana"]["networks"]) & set(services["prometheus"]["networks"])


def test_the_commands_in_the_files_exist() -> None:
    """The options of `clipmill serve` in compose, systemd and Kubernetes are options that it has."""
    from pipelines.commands.cluster import cluster_command
    from pipelines.commands.serve import serve_command

    known = {option for each in (serve_command, cluster_command) for p in each.params for option in p.opts}
    compose = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]["serve"]["command"]
    units = " ".join(path.read_text() for path in (DEPLOY / "systemd").glob("*.service"))
    units = " ".join(line for line in units.splitlines() if line.startswith("ExecStart"))
    args = [c["args"] for path in MANIFESTS for r in documents(path) for pod in pods(r)
            for c in pod["spec"]["containers"] if "args" in c]  # fmt: skip
    words = [*compose, *units.split(), *[each for one in args for each in one]]
    used = {word.split("=")[0] for word in words if word.startswith("--")}
    assert used
    assert used <= known


def parsed(arguments: list[str]) -> dict[str, Any]:
    """What the command line makes of the arguments of `clipmill`."""
    command = main.get_command(click.Context(main), arguments[0])
    return command.make_context(arguments[0], arguments[1:]).params


def test_each_index_of_the_kubernetes_job_curates_its_partition_and_the_merge_finds_them() -> None:
    config, partitions, merge = documents(DEPLOY / "kubernetes" / "partitions.yaml")
    curating, merging = (each["spec"]["template"]["spec"]["containers"][0] for each in (partitions, merge))
    assert partitions["spec"]["completionMode"] == "Indexed"
    assert [each["name"] for each in curating["env"]] == ["INDEX"]
    given = parsed([each.replace("$(INDEX)", "7") for each in curating["command"][1:]])
    assert given["partition"] == f"7/{partitions['spec']['completions']}"
    assert parse_spec(yaml.safe_load(config["data"][Path(given["what"]).name]), "job.yaml").input.partition is None
    joined = parsed(merging["command"][1:])
    assert fnmatch(given["output"], *joined["parts"])
    assert not fnmatch(joined["output"], *joined["parts"])


@pytest.mark.parametrize("end", ["SuccessCriteriaMet Complete", "FailureTarget Failed"])
def test_the_wait_for_the_partitions_ends_when_they_succeed_or_fail(tmp_path: Path, end: str) -> None:
    text = (DEPLOY / "kubernetes" / "partitions.yaml").read_text()
    commands = "\n".join(line.removeprefix("#") for line in text.splitlines() if line.startswith("#   "))
    (tmp_path / "states").write_text(f"\nSuspended\n{end}\n")
    stand_ins = """
        exec 3<states
        sleep() { echo waits; }
        kubectl() { if [ "$3" = get ]; then read -r state <&3; echo "$state"; else echo "$3"; fi; }
    """
    done = subprocess.run(["sh", "-c", stand_ins + commands], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["waits", "waits", "patch"]


def test_each_task_of_the_slurm_array_curates_its_partition(tmp_path: Path) -> None:
    (tmp_path / "clipmill").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tmp_path / "clipmill").chmod(0o755)
    script = [DEPLOY / "slurm-array.sh", "my videos", "s3://clips/run", "100", "--preset", "clean"]
    task = {"PATH": str(tmp_path), "SLURM_ARRAY_TASK_ID": "7", "SLURM_CPUS_PER_TASK": "16"}
    given = parsed(subprocess.run(script, env=task, capture_output=True, text=True, check=True).stdout.splitlines())
    spec = resolve(given["what"], given["output"], given["changes"], partition=given["partition"])
    assert (spec.input.uris, spec.output, spec.input.partition) == (["my videos"], "s3://clips/run/part-7", "7/100")
    assert (spec.resources.cpus, given["preset"]) == (16, "clean")
    outside = subprocess.run(script, env={"PATH": str(tmp_path)}, capture_output=True, text=True)
    assert outside.returncode == 2
    assert "sbatch --array" in outside.stderr


def run_slurm_training(folder: Path, trainer: str, end: str = "NONE") -> subprocess.CompletedProcess[str]:
    """Run the script with stand-ins for Slurm, whose job ends at `end`, and for the trainer."""
    programs = {
        "srun": 'shift; SCRIPT=$PPID SLURM_PROCID=9 SLURM_LOCALID=1 exec "$@"',
        "scontrol": 'if [ "$1" = show ]; then printf "a\\nb\\n"; else echo "$@"; fi',
        "squeue": f"echo {end}",
        "clipmill": trainer,
    }
    for name, text in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)
    job = {"PATH": f"{folder}:/usr/bin:/bin", "SLURM_JOB_ID": "7", "SLURM_JOB_NODELIST": "a,b", "SLURM_NTASKS": "16"}
    command = [DEPLOY / "slurm-train.sh", "my run.yaml"]
    return subprocess.run(command, env=job, cwd=folder, capture_output=True, text=True)


@pytest.mark.parametrize(("signal", "is_requeued"), [("", True), ("kill -TERM $SCRIPT; sleep 0.2", False)])
def test_the_slurm_training_job_outlasts_its_tasks_and_is_requeued_at_its_limit(
    tmp_path: Path, signal: str, is_requeued: bool
) -> None:
    done = run_slurm_training(
        tmp_path, f'{signal}\necho "$@" $RANK $WORLD_SIZE $LOCAL_RANK $MASTER_ADDR saved; exit 143'
    )
    assert done.stdout.splitlines() == ["train my run.yaml 9 16 1 a saved", *["requeue 7"] * is_requeued]
    assert done.returncode == 143


@pytest.mark.parametrize(
    ("codes", "end", "said"),
    [
        ("75 137 0 0", "2999-01-01T00:00:00", "75 137 0"),
        ("75 1 0", "", "75 1"),
        ("139 " * 20, "NONE", "139 " * 10),
        ("75 0", "2000-01-01T00:00:00", "75 requeue 7"),
    ],
    ids=["passing", "permanent", "crash at import", "time is up"],
)
def test_the_slurm_training_job_restarts_its_tasks_while_that_can_help(tmp_path, codes, end, said):
    (tmp_path / "codes").write_text("\n".join(codes.split()) + "\n")
    done = run_slurm_training(tmp_path, "code=$(head -n 1 codes); sed -i 1d codes; echo $code; exit $code", end)
    assert done.stdout.split() == said.split()


def test_prometheus_accepts_its_configuration() -> None:
    if (promtool := shutil.which("promtool")) is None:
        pytest.fail("no promtool: apt-get install prometheus (deploy/system-packages.sh does it)")
    result = subprocess.run([promtool, "check", "config", DEPLOY / "prometheus.yml"], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_systemd_accepts_its_units() -> None:
    if (analyze := shutil.which("systemd-analyze")) is None:
        pytest.fail("no systemd-analyze: apt-get install systemd (deploy/system-packages.sh does it)")
    units = sorted((DEPLOY / "systemd").glob("*.service"))
    result = subprocess.run([analyze, "verify", *units], capture_output=True, text=True)
    said = [line for line in result.stderr.splitlines() if "clipmill" in line and "is not executable" not in line]
    assert said == []


def test_grafana_dashboard_is_whole() -> None:
    found = json.loads((DEPLOY / "grafana" / "clipmill.json").read_text())
    assert len({panel["id"] for panel in found["panels"]}) == len(found["panels"])
    source = documents(DEPLOY / "grafana" / "provisioning" / "datasources" / "prometheus.yaml")[0]["datasources"][0]
    assert {panel["datasource"]["uid"] for panel in found["panels"]} == {source["uid"]}
    taken = set()
    for panel in found["panels"]:
        place = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not cells & taken, panel["title"]
        taken |= cells


def test_a_worker_without_a_serve_proxy_is_no_endpoint_of_the_service() -> None:
    """KubeRay takes every ready worker, and adds its check of the proxy only where a manifest has no probe."""
    [service] = [each for each in documents(DEPLOY / "kubernetes" / "rayservice.yaml") if each["kind"] == "RayService"]
    port = yaml.safe_load(service["spec"]["serveConfigV2"])["http_options"]["port"]
    groups = service["spec"]["rayClusterConfig"]["workerGroupSpecs"]
    probes = [group["template"]["spec"]["containers"][0]["readinessProbe"].get("httpGet") for group in groups]
    assert probes == [{"path": "/-/healthz", "port": port}] * 2
