"""The spec that `clipmill spec template` prints, and the sentence that it has for each key."""

import re
from collections.abc import Iterator
from functools import cache

import yaml

TEMPLATE = """\
# A clipmill job. Every key but `input` may be left out; the values here are the defaults.
version: 2
input:
  uris: [videos/]         # files, folders, globs, lists (.csv .xlsx .txt .parquet ...); local paths or URLs (s3://...)
  column: uri             # column of the lists that names the source
  path: null              # or a template of columns, e.g. "videos/{YoutubeID}.mp4"; see docs/reference/inputs.md
  span: auto              # column of time spans, or [start, end]; auto: by the header. off: whole videos
  caption: auto           # column of captions; auto: by the header, else the sidecar's. off: none
  columns: null           # other columns that clips carry, e.g. [license, aesthetic_score]; null: all
  sidecars: true          # read VIDEO.txt as the caption, and VIDEO.json and VIDEO.info.json as columns
  fps: null               # frame rate of folders of numbered images; null: they are left out
  encoding: null          # of lists and sidecars that are not Unicode, e.g. gbk or cp1251; null: detect it
  opt_out: auto           # videos that opt out (C2PA, X-Robots-Tag: noai): skip them, or curate them and record it.
                          # auto: the dataset's, and skip for a new one
  partition: null         # e.g. 3/100: curate only this fraction of the inputs; `clipmill merge` joins the partitions
  retry_failed: false     # try every video that has failed again, whatever the reason; holds for one run only
  replace: []             # files or folders whose new content replaces their earlier videos; holds for one run only
output: clipmill-out      # folder or URL of the dataset

cuts:
  detector: cascade       # or paper, transnetv2 (slower), adaptive, content (PySceneDetect's); off: cut already
  min_confidence: 0.5     # confidence threshold, from 0 to 1: lower finds more cuts, higher fewer false ones
  thresholds: [20, 18, 16]  # of the detector paper, for its passes at 1, 2 and 4 fps: lower finds more cuts

clips:
  mode: smart             # smart: copy whole GOPs, re-encode the edges. keyframe: copy only. exact: re-encode all
  min: 2 s                # shorter shots are dropped
  max: 20 s               # longer shots are split evenly; with the role speech, in pauses
  audio_track: auto       # of a video with several: a number from 1, or a language such as en; auto: the main one

scores:
  motion: coarse          # how much moves, by optical flow; or off
  text:
    implementation: auto  # OCR model: fast, or craft (the paper's; far slower), craft_all, ppocr, off
    cpus: 1               # per actor
    gpus: auto            # per actor: 0.25 is a quarter of one, 0 none. auto: the stages share the available GPUs
    actors: auto          # by measured cost; or a number, or [1, 4]: a pool that grows while work waits
    batch: 12             # frames per call of the network
  checks: auto            # CLIP looks for lettering, cards and footage on its side: on or off. auto: the dataset's;
                          # for a new one on, unless its weights cannot be downloaded
  expensive: auto         # which clips get captions and learned flow. kept: those that pass the cheap filters.
                          # all: every clip. auto: kept with the profile small, else all
  versions:               # 1 or 2. auto: the dataset's, and 2 for a new one
    motion_coarse: auto   # 1 is the paper's, and that of the profile paper; 2 follows fast motion
    sharpness: auto       # with 1, a small clip counts as blurry
    block_damage: auto    # with 1, straight edges can count as blocks
    copy_signature: auto  # with 1, clips that only move alike can count as copies
    inspect: auto         # with 2, `clipmill score` renews the crops, trims and default scores of earlier releases

models:                   # what else is measured; see `clipmill models list`. Can be added later: `clipmill score`
  profile: "off"          # scores and captions. small: for a CPU. large: for a GPU. paper. offline: no captions
  roles: {}               # a role's model: a name, "off", or a path to weights. E.g. {"flow": "raft_small",
                          # "quality": "niqe", "similarity": {"implementation": "clip_vit_b32_openai", "batch": 16},
                          # "caption_spatial": {"implementation": "coca_vit_l14", "weights": "/models/coca"}}
  chat: null              # a model behind the chat API of vLLM, Ollama, ... that writes captions, e.g. {"base_url":
                          # "http://127.0.0.1:8000/v1", "model": "Qwen/Qwen3-VL-8B-Instruct"} and roles:
                          # {"caption_short": "chat", "caption_long": "chat"}; its keys: docs/captions.md
  captioner: null         # the in-process captioner's settings, e.g. {"model": "OWNER/NAME", "frames": 6}
  fields: {}              # labels that the captioner chooses: "default", or e.g. {"weather": ["sunny", "rain", "snow"]}
  read_once: null         # frames as a video, and one request per clip. null: true, except in datasets made otherwise
  near_duplicates: true   # find near-duplicate clips (deduplication), by their fingerprints and any embeddings

scorers: []               # your own scorers, as module:name or by entry point; see docs/python.md

concepts: {}              # scores of what clips show, e.g. {"person": {"text": "a person"}}; see docs/search.md

gates: {}                 # e.g. {"motion.coarse": {"min": 0.05}}: a clip that breaks it skips the later stages

on_error: drop            # or keep: what happens to a clip that could not be scored

decision:                 # which clips go into the shards; can be changed later without scoring again
  name: default           # what the decision and its shards are called
  preset: auto            # the dataset's; for a new one clean, which crops bars and logos, and drops flawed clips and
                          # copies. none keeps every clip
  rules: {}               # more filters, e.g. {"motion.coarse": {"drop_lowest": "25%"}, "text_area": {"max": 0.07}}
  crop: null              # as the preset says. auto: remove bars, logos, subtitles and repeated frames; or off

shards:
  write: true             # pack the clips that the decision keeps into WebDataset shards
  size: 500 MB            # target size of a shard
  clips: 1000             # maximum number of clips in a shard
  quality: auto           # of the clips that an export encodes again
  header_crop: auto       # on: crop without encoding again; the cropped pixels stay in the files
  layout: auto            # append: new videos go into new shards, and the others are not written again
  columns: null           # further columns for each sample's JSON, such as [uploader, "audio_*"]

resources:
  cpus: null              # the most that the job may use; null: all of the machine, or its fair share of a cluster
  source_cpus: 1          # per source actor
  source_actors: null     # a number, or [2, 64]; null: as many as the remaining CPUs allow
  coordinators: auto      # processes that dispatch videos to the workers; auto: one for every 128 CPUs
  inspect: null           # workers of the default scores, with the keys of flow. null: the source actors do that work
  flow:                   # workers of the model of learned flow
    cpus: 1               # per actor
    gpus: auto            # per actor: 0.25 is a quarter of one, 0 none. auto: the stages share the available GPUs
    actors: auto          # as for text
  captions: {cpus: 1, gpus: auto, actors: auto}  # workers of the models that write captions and merge them
  images: {cpus: 1, gpus: auto, actors: auto}    # workers of the models for single frames, such as CLIP
  speech: {cpus: 1, gpus: auto, actors: auto}    # workers of speech detection and transcripts
  scorers: {}             # workers of your own scorers by name, e.g. {"brightness": {"actors": 4}}
  timeout: 1 h            # time limit for one source
  memory: null            # that a worker may take besides its models, e.g. 8 GB; null: half of its machine's
  attempts: 3             # attempts for a source whose worker process dies
  failures_in_a_row: 100  # stop after so many videos fail for one outside cause, or so many segments get no scores
                          # or mostly unusable captions; 0: never
  segment: 64 MB          # clips of one source that are stored together
  round: 4096             # has no effect: sources are streamed
"""


@cache
def sentences() -> dict[str, str]:
    """What stands behind each key (dotted, as `--set` writes it); a key without a comment is left out.

    A section on one line has the sentences of the one beside it that is written out.
    """
    lines = TEMPLATE.splitlines()
    found: dict[str, str] = {}
    for path, line, on_one_line in _keys(yaml.compose(TEMPLATE), ""):
        if on_one_line:
            section, _, key = path.rpartition(".")
            beside = section.rpartition(".")[0]
            same = [text for other, text in found.items() if re.fullmatch(rf"{re.escape(beside)}\.\w+\.{key}", other)]
            found |= {path: same[0]} if same else {}
        elif text := _comment(lines, line):
            found[path] = text
    return found


def _keys(node: yaml.Node | None, above: str) -> Iterator[tuple[str, int, bool]]:
    """Every key with its line, and whether it stands in a section on one line."""
    if isinstance(node, yaml.MappingNode):
        for key, value in node.value:
            yield f"{above}{key.value}", key.start_mark.line, bool(node.flow_style)
            yield from _keys(value, f"{above}{key.value}.")


def _comment(lines: list[str], line: int) -> str:
    """The comment of a line, with the lines below that only go on with it."""
    _, mark, text = lines[line].partition(" # ")
    for more in lines[line + 1 :] if mark else ():
        if not more.lstrip().startswith("#"):
            break
        text += " " + more.lstrip(" #")
    return text
