"""What the worker of any job imports. A process that is started ahead imports it while it waits for its job."""

import curation.scorers.frames
import curation.scorers.motion.coarse_flow
import curation.scorers.overlays.overlays  # noqa: F401
import workers.process
import workers.scoring
import workers.source
import workers.writer  # noqa: F401
