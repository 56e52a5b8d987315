"""What the worker of most jobs imports. A process that is started ahead imports it while it waits for its job."""

import curation.scorers.evidence
import curation.scorers.motion.coarse_flow
import curation.scorers.overlays.overlays
import curation.scorers.text.finder  # noqa: F401
import workers.process
import workers.scoring
import workers.source
import workers.writer  # noqa: F401
from curation.scoring.openvino_cpu import openvino

openvino()
