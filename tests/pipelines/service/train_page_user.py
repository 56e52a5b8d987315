"""Somebody at the page Train, in a real browser. Ray obeys the test, which does its work."""

import re
from dataclasses import dataclass
from pathlib import Path

import torch
import yaml
from playwright.sync_api import Page, expect
from safetensors.torch import save_file

from model.families.wan.published import ClipShape
from model.tasks.random_model import tiny_random_model
from model.training.run import run
from model.training.run_file.config_file import parse_config
from tests.model.families.tiny_wan import write_wan
from tests.pipelines.service.stepped_service import Service
from tests.pipelines.service.test_only_a_browser import Looks

PATIENCE_MS = 90_000
MODELS = {"wan": "2.1", "wan-5b": "2.2", "wan-a14b": "A14B"}


def write_models(folder: Path) -> Path:
    for name, version in MODELS.items():
        ClipShape(5, 32, 32, 12.0).save(write_wan(folder / name, version))
    tiny_random_model("image_to_video", frames=3).save(folder / "x-svd")
    return folder


def write_lora(file: Path, width: int = 24, *layers: str, value: float = 1.0) -> None:
    """It has the rank 2 and no record."""
    shapes = {"lora_A": (2, width), "lora_B": (width, 2)}
    pairs = {}
    for layer in layers or ["diffusion_model.blocks.0.self_attn.q"]:
        pairs |= {f"{layer}.{side}.weight": torch.full(shape, value) for side, shape in shapes.items()}
    save_file(pairs, file)


@dataclass
class User:
    """Somebody at the page Train."""

    service: Service
    page: Page
    url: str
    looks: Looks

    def open_form(self, model: str | None = None) -> None:
        self.page.goto(f"{self.url}/jobs/corpus/train")
        self.page.get_by_label("Hold out").uncheck()
        self.page.get_by_text("Size, rank and learning rate").click()
        if model:
            self.page.get_by_label("Model to start from").select_option(label=f"films/{model}")

    def fill(self, **fields: str) -> None:
        for name, value in fields.items():
            self.page.locator(f"[id='{name}']").fill(value)
            self.page.locator(f"[id='{name}']").blur()

    def is_refused(self, words: str) -> None:
        expect(self.page.locator("#said.bad")).to_contain_text(re.compile(words), timeout=PATIENCE_MS)
        expect(self.page.locator("#submit-run")).to_be_disabled()
        assert not re.search(r"--\w|body\.|stages?[. ]|clipmill ", self.page.inner_text("#said"))

    def is_planned(self) -> None:
        expect(self.page.locator("#plan:not(.outdated), #said.bad:not(:empty)").last).to_be_visible(timeout=PATIENCE_MS)
        expect(self.page.locator("#said")).to_be_empty(timeout=PATIENCE_MS)

    def start(self, name: str) -> dict:
        self.fill(name=name)
        self.is_planned()
        self.page.locator("#submit-run").click()
        self.page.wait_for_url(f"**/r/{name}")
        return self.service.jobs.settings(name)

    def train(self, name: str) -> None:
        """Do what Ray would, on fewer sampling steps."""
        settings = self.service.jobs.settings(name)
        settings["data"]["workers"], settings["saving"]["validation_steps"] = 0, 1
        run(parse_config(yaml.safe_dump(settings)))
        self.end(name, "SUCCEEDED", 0)

    def end(self, name: str, status: str, code: int) -> None:
        """Let the attempt end, once the service has handed it to Ray."""
        while (record := self.service.jobs.get(name).record).ray_id not in self.service.ray.jobs or not record.launched:
            self.page.wait_for_timeout(100)
        self.service.ray.set(name, status, code)
        while self.service.jobs.get(name).record.ended is None:
            self.page.wait_for_timeout(100)

    def train_further(self, steps: int) -> None:
        self.page.get_by_role("button", name="Train further").wait_for()
        expect(self.page.locator("#length")).to_have_attribute("placeholder", re.compile(r"\d"), timeout=PATIENCE_MS)
        self.fill(length=str(steps))
        self.page.get_by_role("button", name="Train further").click()
