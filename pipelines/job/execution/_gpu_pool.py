"""The GPUs that a job holds. It asks Ray for those that it could use, and gives back those that stay idle."""

import math
from collections import Counter
from collections.abc import Sequence

from curation.cluster.health import Health, node_of
from pipelines.job.execution._actors import ActorPool, HeldGpu, now
from pipelines.job.execution._launcher import Launcher
from pipelines.job.resources.allocate import Allocation
from pipelines.job.resources.demands import gpus_for
from pipelines.job.resources.nodes import Gpu, largest, total
from pipelines.job.resources.placement import Card, Footprint
from pipelines.job.resources.share import NOTHING, Need

BEHIND_S = 20.0  # for so long after a batch has found no actor, more GPUs are wanted
_IDLE_S = 60.0  # then a GPU is given back
_START_S = 30.0  # that Ray has to find the GPUs which the cluster had at first
_ARRIVAL_S = 120.0  # that a further GPU has to arrive, before a stage that fits none of the others gives up
_CLAIM_S = 10.0  # in which other jobs hear of a new claim, and the share follows it
_SPEED_PRIOR_S = 10.0  # a node counts as one of the usual speed, with the weight of so much measured time
_FITTING_ROUNDS = 10
_ROUNDING = 1e-9


class GpuPool:
    """The GPUs of the stages that have a `footprint`.

    Attributes:
        held: those that the job has or has asked for. A bad one stays among them, or Ray would offer it again.
        share: how many of them it may use.
        spreads: other coordinators of the job ask for GPUs too.
    """

    def __init__(self, pools: Sequence[ActorPool], launcher: Launcher, health: Health) -> None:
        self._all_pools, self._launcher, self._health = pools, launcher, health
        self.held: list[HeldGpu] = []
        self.share, self.spreads = 0.0, False
        self._largest_gb, self._wanted = 0.0, math.inf
        self._began_at: float | None = None
        self._seen: set[HeldGpu] = set()
        self._arrived_at = now()

    @property
    def pools(self) -> dict[str, ActorPool]:
        return {pool.stage.name: pool for pool in self._all_pools if pool.is_on_gpus}

    @property
    def _footprints(self) -> dict[str, Footprint]:
        return {name: each for name, pool in self.pools.items() if (each := pool.stage.pool.footprint)}

    @property
    def _most(self) -> float:
        """The GPUs that its actors would have if none shared one."""
        return sum(self.pools[name].most * each.width for name, each in self._footprints.items())

    @property
    def usable(self) -> list[HeldGpu]:
        """The GPUs that Ray has found, and that are not set aside."""
        return [gpu for gpu in self.held if gpu.reserved and not self.problem(gpu.id)]

    @property
    def is_measured(self) -> bool:
        return all(pool.gpu_costs for pool in self.pools.values())

    def problem(self, place: str) -> str | None:
        """Return why a node or a GPU is not used. A GPU must be able to take any of the models."""
        return next(filter(None, (self._health.problem(place, stage) for stage in self.pools)), None)

    def healthy(self, *, present: bool = False) -> float:
        """Return how many GPUs the cluster has for these stages, or unless `present` may come to have."""
        nodes = self._health.nodes.values()
        resources = total(node.resources for node in nodes)
        bad = sum(node.gpus for node in nodes if self.problem(node.id))
        on_good_nodes = [gpu for gpu in self.held if gpu.reserved and not self.problem(node_of(gpu.id))]
        bad += sum(math.ceil(gpu.fraction) for gpu in on_good_nodes if self.problem(gpu.id))
        return max(0.0, (resources["GPU"] if present else largest(resources)[1]) - bad)

    def present(self) -> float:
        """Return the GPUs of its share that the cluster has now, held or not."""
        held = sum(gpu.fraction for gpu in self.usable)
        return max(held, min(self.share, self.healthy(present=True))) if self.pools else 0.0

    def need(self) -> Need:
        """Return the job's claim to GPUs."""
        if not self.pools:
            return NOTHING
        shares = []
        for name, each in self._footprints.items():
            share = each.gpus or each.share_of(Card(self._largest_gb or math.inf))
            shares += [share] * self.pools[name].least if share <= each.width else []
        return Need(sum(shares) if sum(shares) <= 1 else gpus_for(shares), self._wanted, self._most)

    def see(self, share: float) -> dict[str, tuple[Gpu, ...]]:
        """Take note of the job's share. Returns the usable GPUs by node."""
        self.held = [gpu for gpu in self.held if gpu.handle is not None]
        self.share = max(0.0, min(share, self._most, self.healthy()))
        if set(self.usable) - self._seen:
            self._arrived_at = now()
        self._seen, speeds = set(self.usable), self.costs_and_speeds()[1]
        found: dict[str, tuple[Gpu, ...]] = {}
        for gpu in self.usable:
            assert gpu.reserved is not None
            node, _, free_gb = gpu.reserved
            self._largest_gb = max(self._largest_gb, free_gb)
            found[node] = (*found.get(node, ()), Gpu(gpu.id, free_gb, speeds.get(node, 1.0), gpu.fraction))
        return found

    def costs_and_speeds(self) -> tuple[dict[str, float], dict[str, float]]:
        """Return a segment's seconds in each stage, and each node's speed, whose quotients fit what was measured."""
        pools = self.pools
        measured = [(name, node, cost) for name, pool in pools.items() for node, cost in pool.gpu_costs.items()]
        costs, speeds = dict.fromkeys(pools, 0.0), {node: 1.0 for _, node, _ in measured}
        for _ in range(_FITTING_ROUNDS):
            for name, pool in pools.items():
                seconds = sum(cost.seconds * speeds[node] for node, cost in pool.gpu_costs.items())
                costs[name] = seconds / (sum(cost.segments for cost in pool.gpu_costs.values()) or 1.0)
            expected, taken = dict.fromkeys(speeds, _SPEED_PRIOR_S), dict.fromkeys(speeds, _SPEED_PRIOR_S)
            for name, node, cost in measured:
                expected[node] += costs[name] * cost.segments
                taken[node] += cost.seconds
            speeds = {node: expected[node] / taken[node] for node in speeds}
        return costs, speeds

    def follow(self, allocation: Allocation) -> None:
        """Ask for the GPUs that an allocation could use, and release those that it does not."""
        usable = self.usable
        for gpu in [gpu for gpu in self.held if gpu.reserved and not gpu.actors]:
            if self.problem(node_of(gpu.id)) or (gpu in usable and gpu.id not in allocation.gpus):
                self._release(gpu)
        wide = self._wide_wanted(allocation)
        more = max(allocation.more_gpus, self._lacking(allocation))
        self._wanted = sum(gpu.fraction for gpu in self.usable) + (sum(wide) or more) if self.is_measured else math.inf
        if wide or all(each.width > 1 for each in self._footprints.values()):
            more = 0  # single GPUs could leave no node with enough for a wide actor
        elif self._began_at is None and self.share:  # those that are there cost nothing more, and tell their memory
            self._began_at, more = now(), max(1, more, math.ceil(self.present()))
        elif self._began_at is not None and now() - self._began_at < _START_S:
            more = max(more, sum(gpu.reserved is None for gpu in self.held))
        self._ask_for(wide + [1] * more)
        if not more:
            self._release_idle(allocation)

    def _wide_wanted(self, allocation: Allocation) -> list[int]:
        """Return the width of each further actor that takes several GPUs."""
        widths = []
        for name, each in self._footprints.items():
            pool = self.pools[name]
            has_work = now() - pool.behind_at < BEHIND_S and allocation.count(name) < pool.most
            is_full = all(gpu.planned for gpu in self.usable if gpu.fraction == each.width)
            if each.width > 1:
                widths += [each.width] * (allocation.missing.count(name) or int(has_work and is_full))
        return widths

    def _lacking(self, allocation: Allocation) -> int:
        """Return the further GPUs for the actors that the stages must have."""
        missing = [stage for stage in allocation.missing if stage in self.pools]
        # A model that fits no empty GPU would fit no further one either, unless it has lost the one that it had.
        if not any(all(gpu.planned for gpu in self.usable) or self.pools[stage].loaded for stage in missing):
            return 0
        return max(1, gpus_for(self._footprints[stage].gpus for stage in missing))

    def is_settled(self) -> bool:
        """Return whether the job has GPUs, and no further one is to be expected."""
        waited_s = now() - self._arrived_at
        is_alone = self.share >= min(self._most, self.healthy())
        is_asking = any(gpu.reserved is None for gpu in self.held)
        return bool(self.usable) and (waited_s > _ARRIVAL_S or (not is_asking and (is_alone or waited_s > _CLAIM_S)))

    def _ask_for(self, widths: list[int]) -> None:
        """Have requests for so many GPUs each open, as far as the share allows. An autoscaler adds nodes for these."""
        avoid = frozenset(node for node in self._health.nodes if self.problem(node))
        left = self.share - sum(gpu.fraction for gpu in self.usable) + _ROUNDING
        for gpu in [gpu for gpu in self.held if gpu.reserved is None]:
            if math.ceil(gpu.fraction) in widths and gpu.fraction <= left and gpu.avoids == avoid:
                widths.remove(math.ceil(gpu.fraction))
                left -= gpu.fraction
            else:
                self._release(gpu)
        for width in widths:
            if left < width and (width > 1 or left < 1e-3 or any(gpu.fraction < 1 for gpu in self.held)):
                return
            # Jobs that share a GPU take a half, a third and so on, which Ray can always pack.
            fraction = width if left >= width else math.floor(1e4 / math.ceil(1 / left)) / 1e4
            self.held.append(self._launcher.hold_gpu(fraction, avoid, spread=self.spreads))
            left -= fraction

    def _release_idle(self, allocation: Allocation) -> None:
        spare = {stage: allocation.count(stage) - pool.least for stage, pool in self.pools.items()}
        for gpu in reversed(self.usable):
            residents = Counter(gpu.planned)
            if gpu.batches or not all(actor.is_loaded for actor in gpu.actors) or not self.is_measured:
                gpu.used_at = now()
            elif now() - gpu.used_at > _IDLE_S and all(spare[stage] >= residents[stage] for stage in residents):
                spare = {stage: number - residents[stage] for stage, number in spare.items()}
                self._release(gpu)

    def _release(self, gpu: HeldGpu) -> None:
        self.held.remove(gpu)
        self._launcher.release(gpu)
