"""The values that pass between the command line, the scenarios and the report."""

from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path


class BenchError(Exception):
    """A scenario cannot go on. The message says why."""


class System(StrEnum):
    TAMADA = "tamada"
    # Patroni with vip-manager, HAProxy or PgBouncer, as the scenario requires.
    PEER = "peer"


@dataclass(frozen=True)
class Settings:
    """The options of a run. A program's path is None only if no selected scenario needs it."""

    tamada: Path | None
    # An earlier binary of Tamada, to compare with.
    baseline: Path | None
    patroni: Path | None
    vip_manager: Path | None
    pg_bin: Path
    # The directory with 15/bin and 18/bin.
    majors: Path | None
    pgbackrest: Path | None
    # What scripts/drivers.sh has installed.
    drivers: Path | None
    # One that supports prepared statements.
    new_pgbouncer: Path | None
    user: str
    systems: tuple[System, ...]
    runs: int
    failovers: int
    seconds: int
    copy_mib: int
    size_gib: float


@dataclass(frozen=True)
class Sample:
    """What one repetition measured."""

    case: str
    system: System
    values: dict[str, float]
