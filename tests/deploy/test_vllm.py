"""The vLLM deployments agree with each other, with the rest of deploy/, and with what a job sends."""

import re

import yaml

from curation.weights.implementations import IMPLEMENTATIONS, PROFILES
from pipelines.spec._models import Models
from tests.references import ROOT

COMPOSE, KUBERNETES = (ROOT / "deploy" / "vllm" / name for name in ("compose.yaml", "kubernetes.yaml"))
SERVERS, *SERVICES, POLICY = yaml.safe_load_all(KUBERNETES.read_text())
POD = SERVERS["spec"]["template"]


def test_both_serve_the_captioner_of_large_with_the_same_image_and_flags() -> None:
    composed, (container,) = yaml.safe_load(COMPOSE.read_text())["services"]["vllm"], POD["spec"]["containers"]
    assert composed["image"] == container["image"]
    assert [each for each in composed["command"] if "data-parallel" not in each] == container["args"]
    assert container["args"][0] == IMPLEMENTATIONS["caption_long"][PROFILES["large"]["caption_long"]].weights[0].repo
    assert all(port.startswith("127.0.0.1:") for port in composed["ports"])


def test_both_turn_the_usage_reports_off() -> None:
    assert "VLLM_NO_USAGE_STATS=1" in yaml.safe_load(COMPOSE.read_text())["services"]["vllm"]["environment"]
    assert {"name": "VLLM_NO_USAGE_STATS", "value": "1"} in POD["spec"]["containers"][0]["env"]


def test_the_addresses_in_the_comments_are_valid_and_lead_to_the_pods() -> None:
    urls = re.findall(r"http://vllm\S*/v1", KUBERNETES.read_text())
    Models.model_validate({"roles": {"caption_long": "chat"}, "chat": {"base_url": urls, "model": "m"}})
    named = {re.sub(r"http://(vllm-\d+\.)?|/v1", "", url) for url in urls}
    assert named == {f"{each['metadata']['name']}:{each['spec']['ports'][0]['port']}" for each in SERVICES}
    assert all(each["spec"]["selector"] == POD["metadata"]["labels"] for each in SERVICES)
    (headless,) = (each for each in SERVICES if each["spec"].get("clusterIP") == "None")
    assert headless["metadata"]["name"] == SERVERS["spec"]["serviceName"]
    assert POD["spec"]["enableServiceLinks"] is False


def test_the_pods_of_ray_and_of_partitions_may_reach_them() -> None:
    allowed = [each["podSelector"]["matchLabels"] for each in POLICY["spec"]["ingress"][0]["from"]]
    assert {"ray.io/is-ray-node": "yes"} in allowed, "KubeRay gives every head and worker this label"
    _, partitions, _ = yaml.safe_load_all((ROOT / "deploy/kubernetes/partitions.yaml").read_text())
    assert partitions["spec"]["template"]["metadata"]["labels"] in allowed
