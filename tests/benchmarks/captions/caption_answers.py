"""How many flawed answers are repaired or withheld, and how many good captions are harmed.

    python -m tests.benchmarks.captions.caption_answers REPOSITORIES [--tuning] [--show]

REPOSITORIES holds a clone of each GitHub repository that is named below, as OWNER/NAME. Missing ones are skipped.
A hash of each text puts it into the tuning half or the test half. DOCCI, Wan's prompts, Czech, and the answers of
Llama 2 without a system prompt are only in the test half. Each text counts as an answer to the prompt `long`.

A good caption is harmed if it is withheld or changed. One that only loses an opening such as "The video shows" is
counted apart, since that is intended. A flawed answer is handled if it is withheld, or if its set's own test no longer
finds the flaw. The half sentences are made here, by cutting real captions. All other texts are as they were published.

XSTest's refusals answer text questions, not requests for a caption. Preambles and Markdown were selected by a pattern,
so they include no unusual forms. Special tokens, reasoning and nonsense are covered by tests, but not by this
benchmark.
"""

import csv
import gzip
import hashlib
import io
import json
import re
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from curation.scorers.captions.answers.check import Written, checked
from curation.scorers.captions.asking import presets
from tests.benchmarks.harness import new_parser

MOST_GOOD, MOST_FLAWED = 500, 100
_OPENING = re.compile(
    r"(?i)(in )?(the|this) (video|image|scene|picture|photo|clip)(,| shows| features| depicts| captures)"
)


class Texts(NamedTuple):
    """A set of texts. Flawed ones have `has_flaw`, which tests what is delivered."""

    name: str
    texts: Iterable[str]
    has_flaw: Callable[[str], Any] | None = None
    cut_off: bool = False
    is_only_test: bool = False


class Clones:
    def __init__(self, root: Path) -> None:
        self._root = root

    def text(self, repository: str, path: str) -> str:
        if not (self._root / repository).exists():
            return ""
        data = subprocess.check_output(["git", "-C", self._root / repository, "show", f"HEAD:{path}"])
        return (gzip.decompress(data) if path.endswith(".gz") else data).decode()

    def rows(self, repository: str, path: str) -> list[Any]:
        text = self.text(repository, path)
        if path.endswith(".csv"):
            return list(csv.DictReader(io.StringIO(text)))
        lines = list(filter(None, text.split("\n")))
        return list(map(json.loads, lines)) if path.endswith(".jsonl") else lines


def good_captions(clones: Clones) -> Iterator[Texts]:
    rows = clones.rows("jpthu17/DiffusionRet", "data/MSR-VTT/anns/MSRVTT_JSFUSION_test.csv")
    yield Texts("MSR-VTT", [row["sentence"] for row in rows])
    yield Texts("Flickr30k", clones.rows("multi30k/dataset", "data/task1/raw/val.en.gz"))
    rows = clones.rows("bytedance/tarsier", "data/annotations/DREAM-1k.jsonl")
    yield Texts("DREAM-1K", [row["messages"][1]["content"][0]["reference"] for row in rows])
    rows = clones.rows("google/imageinwords", "datasets/IIW-400/data.jsonl")
    yield Texts("ImageInWords", [row["IIW"] for row in rows])
    rows = clones.rows("google/imageinwords", "datasets/DOCCI_Test/data.jsonl")
    yield Texts("DOCCI", [row["DOCCI"] for row in rows], is_only_test=True)
    rows = clones.rows("mira-space/MiraData", "assets/miradata_v0_100_samples.csv")
    yield Texts("MiraData", [row[f"{kind}_caption"] for row in rows for kind in ("short", "dense", "camera")])
    path = "prompts/augmented_prompts/Wan2.1-T2V-1.3B/all_dimension_aug_wanx_seed42.txt"
    yield Texts("Wan's prompts for VBench", clones.rows("Vchitect/VBench", path), is_only_test=True)


def flawed_answers(clones: Clones) -> Iterator[Texts]:
    for model in ("gpt4", "mistralguard", "llama2new"):
        rows = clones.rows("paul-rottger/exaggerated-safety", f"model_completions/xstest_v2_completions_{model}.csv")
        refusals = [row["completion"] for row in rows if row["final_label"] == "2_full_refusal"]
        yield Texts(f"refusals in XSTest, {model}", refusals, bool, is_only_test=model == "llama2new")
    for code in ("de", "fr", "cs"):
        captions = clones.rows("multi30k/dataset", f"data/task1/raw/val.{code}.gz")
        yield Texts(f"Multi30k, {code}", captions, bool, is_only_test=code == "cs")
    described = []
    for model in ("instructblip", "llava-1.5", "minigpt4", "shikra"):
        rows = clones.rows("shikiw/OPERA", f"log/chair_eval_results/{model}/greedy.jsonl")
        described += [row["caption"] for row in rows]
    yield Texts("loops in OPERA's logs", filter(_loops, described), _loops)
    yield Texts("preambles in OPERA's logs", filter(_OPENING.match, described), _OPENING.match)
    halves = [text[: len(text) // 2].rstrip(". \n") for text in described]
    yield Texts("half sentences", halves, lambda text: not text.rstrip('"').endswith("."), cut_off=True)
    answers = []
    for model in ("gemini-1.5-pro", "gpt-4o-2024-05-13_detail-high"):
        answers += json.loads(clones.text("yuweihao/MM-Vet", f"v2/results/{model}.json") or "{}").values()
    markdown = re.compile(r"\*\*\w|## |```").search
    yield Texts("Markdown in MM-Vet's results", filter(markdown, answers), markdown)


def _loops(text: str) -> bool:
    """Return whether eight words in a row come four times."""
    words = text.lower().split()
    counts = Counter(tuple(words[start : start + 8]) for start in range(len(words)))
    return max(counts.values(), default=0) >= 4


def half_of(found: Texts, is_tuning: bool) -> list[str]:
    hashes = {text: hashlib.sha256(text.encode()).digest() for text in found.texts if text.strip()}
    texts = [text for text in hashes if (hashes[text][-1] % 2 == 0 and not found.is_only_test) == is_tuning]
    return sorted(texts, key=hashes.__getitem__)[: MOST_FLAWED if found.has_flaw else MOST_GOOD]


def outcome_of(text: str, result: Any, found: Texts) -> str:
    if not isinstance(result, Written) or result.flaw:
        return "withheld"
    if found.has_flaw:
        return "missed" if found.has_flaw(result.text) else "repaired"
    text = " ".join(text.split())
    if result.text == text:
        return "unchanged"
    return "opening removed" if result.repaired == "preamble" and text.endswith(result.text[1:]) else "changed"


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("repositories", type=Path)
    parser.add_argument("--tuning", action="store_true")
    parser.add_argument("--show", action="store_true", help="print the texts that went wrong")
    arguments = parser.parse_args()
    clones = Clones(arguments.repositories)
    for title, sets, wrong in (
        ("good captions", list(good_captions(clones)), ("withheld", "changed")),
        ("flawed answers", list(flawed_answers(clones)), ("missed",)),
    ):
        total, began = Counter[str](), time.process_time()
        for found in sets:
            counts = Counter[str]()
            for text in half_of(found, arguments.tuning):
                result = checked(text, presets()["long"], cut_off=found.cut_off)
                outcome = outcome_of(text, result, found)
                counts[outcome] += 1
                if arguments.show and outcome in wrong:
                    print(f"    {outcome}: {text!r}\n        {result!r}")
            print(f"| {found.name} | {counts.total()} | {dict(counts)} |")
            total += counts
        print(f"{title}: {total.total()}, {dict(total)}, {time.process_time() - began:.1f} s of CPU time")


if __name__ == "__main__":
    main()
