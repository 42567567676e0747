"""Which jobs make up each scenario, and which of them may run side by side."""

from collections.abc import Collection, Sequence
from functools import partial

from .driver_cases import Trial
from .job import Job
from .model import System
from .scenarios import (
    commit_latency,
    drivers,
    headline,
    major_upgrade,
    real_size,
    stalls,
    throughput,
    upgrade_tables,
)
from .scenarios.stalls import PrimaryFault

UPGRADES = ("major-upgrade", "upgrade-tables", "real-size")
SCENARIOS = ("headline", "drivers", "throughput", "primary-hangs", "commit-latency", *UPGRADES)
# The manual has a table of each of these.
PUBLISHED = ("headline", "primary-hangs", "major-upgrade", "real-size", "throughput", "commit-latency")
# For the job whose length depends on the size. Each of its steps has its own timeout.
DAY = 24 * 3600


def stages(
    scenarios: Collection[str],
    systems: Collection[System],
    trials: Sequence[Trial],
    *,
    has_baseline: bool,
    runs: int,
) -> list[list[Job]]:
    """The stages run one after another, and the jobs of a stage at the same time.

    A job that measures fractions of a second or loads the machine has a stage to itself.
    """
    planned: list[list[Job]] = []
    if "headline" in scenarios:
        planned += headline.stages(systems, has_baseline=has_baseline)
    planned += [[job] for system in systems for job in drivers.jobs(trials, system)]
    if "throughput" in scenarios:
        planned.append([Job("throughput", throughput.throughput, in_memory=True)])
    if "primary-hangs" in scenarios:
        for fault in PrimaryFault:
            hangs = partial(stalls.primary_hangs, fault)
            planned.append([Job(f"primary-hangs-{fault}-{system}", partial(hangs, system)) for system in systems])
    if "commit-latency" in scenarios and System.TAMADA in systems:
        planned.append([Job("commit-latency-tamada", commit_latency.commit_latency)])
    if "major-upgrade" in scenarios and System.TAMADA in systems:
        # Each run needs a new cluster.
        cases = {database.name: partial(major_upgrade.upgrade, database) for database in major_upgrade.DATABASES}
        for name, measure in {**cases, "ways-back": partial(major_upgrade.ways_back)}.items():
            planned += [[Job(f"upgrade-{name}-{run + 1}-tamada", measure)] for run in range(runs)]
    if not set(scenarios).isdisjoint(UPGRADES) and System.TAMADA in systems:
        for run in range(1, runs + 1):
            planned.append([Job(f"upgrade-tables-{run}-tamada", upgrade_tables.by_tamada)])
            planned.append([Job(f"upgrade-floor-{run}", upgrade_tables.floor)])
    if "real-size" in scenarios and System.TAMADA in systems:
        planned.append([Job("real-size-tamada", real_size.life_cycle, timeout=DAY)])
    return [stage for stage in planned if stage]
