"""Measures failovers, upgrades and client routing, under Tamada and under its peers. Run it as root.

The exit code is 0 if every job ran to its end, whether or not the targets were met. Only the scenarios drivers
and real-size also fail if one of their conditions does not hold.
"""

import argparse
import hashlib
import importlib.util
import math
import os
import pwd
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

if importlib.util.find_spec("psycopg") is None:
    sys.exit(f"psycopg 3 is missing; install it with: {sys.executable} -m pip install 'psycopg[binary]'")

from . import driver_cases, plan
from .driver_cases import Driver, Event, Route, Trial
from .model import BenchError, Settings, System
from .network import PATH
from .results import Results
from .runner import Runner
from .scenarios import headline
from .scenarios.real_size import needed_gib

PUBLISHED_RUNS = 3


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is less than 1")
    return int(text)


def size_gib(text: str) -> float:
    if not 0.1 <= float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is not a number from 0.1")
    return float(text)


def absolute(text: str) -> Path:
    return Path(text).absolute()


def parser() -> argparse.ArgumentParser:
    result = argparse.ArgumentParser(prog="python3 -m bench", description=__doc__)
    add = result.add_argument
    add("--output", type=absolute, required=True, metavar="DIR", help="a new directory for the results and logs")
    add("--tamada", type=absolute, metavar="FILE", help="Tamada's binary")
    add("--baseline", type=absolute, metavar="FILE", help="an earlier binary of Tamada, for headline")
    add("--patroni", type=absolute, metavar="FILE", help="Patroni's program")
    add("--vip-manager", type=absolute, metavar="FILE", help="vip-manager's binary")
    add("--publish", type=absolute, metavar="DIR", help="the manual, in which the measured figures are replaced")
    add("--resume", type=absolute, metavar="DIR", help="an earlier run's results; its finished jobs are not repeated")
    add("--scenario", action="append", choices=plan.SCENARIOS, help="may be repeated (default: all, or the published)")
    add("--system", choices=[system.value for system in System], help="default: both")
    add("--runs", type=positive, default=PUBLISHED_RUNS, help="repetitions (default: %(default)s)")
    add("--failovers", type=positive, default=20, help="with fast_failover (default: %(default)s)")
    add(
        "--seconds",
        type=positive,
        default=4,
        help="of pgbench -S per run, and of an idle period (default: %(default)s)",
    )
    add("--copy-mib", type=positive, default=512, help="size of each COPY (default: %(default)s)")
    add("--size-gib", type=size_gib, default=10, help="of the database in real-size (default: %(default)s)")
    add("--pg-bin", type=absolute, default="/usr/lib/postgresql/15/bin", metavar="DIR", help="default: %(default)s")
    add("--majors", type=absolute, metavar="DIR", help="has 15/bin and 18/bin, for the scenarios with an upgrade")
    add("--pgbackrest", type=absolute, metavar="FILE", help="a pgBackRest that knows PostgreSQL 18, for real-size")
    add("--user", default="postgres", help="the servers' user (default: %(default)s)")
    add("--work", type=absolute, default="/var/tmp", metavar="DIR", help="for the data (default: %(default)s)")
    drivers = result.add_argument_group("the scenario drivers", "--driver, --event and --route may be repeated.")
    add = drivers.add_argument
    add("--driver-dir", type=absolute, metavar="DIR", help="what scripts/drivers.sh has installed")
    add("--new-pgbouncer", type=absolute, metavar="FILE", help="PgBouncer 1.24 or later")
    add("--driver", action="append", default=[], choices=[driver.value for driver in Driver], help="default: all")
    add("--event", action="append", default=[], choices=[event.value for event in Event], help="default: all")
    routes = [route.value for route in Route]
    add("--route", action="append", default=[], choices=routes, help="with --event, also an unusual one for it")
    add("--driver-runs", type=positive, default=1, help="repetitions (default: %(default)s)")
    add("--together", action="store_true", help="all drivers and routes at once, in memory: a test, not a measurement")
    return result


def check_machine(options: argparse.Namespace, scenarios: list[str]) -> None:
    if os.geteuid() != 0:
        sys.exit("the benchmark creates namespaces; run it as root")
    if options.output.exists():
        sys.exit(f"{options.output} exists; name a new directory with --output")
    if not options.work.is_dir() or options.work.resolve().is_relative_to("/dev/shm"):
        sys.exit(f"--work {options.work} must be a directory outside /dev/shm")
    if options.work.resolve().is_relative_to("/tmp") and {"headline", "drivers"} & set(scenarios):
        sys.exit(f"--work {options.work} must be outside /tmp, because each host of headline and drivers has its own")
    if "real-size" in scenarios and shutil.disk_usage(options.work).free < needed_gib(options.size_gib) * 2**30:
        sys.exit(f"real-size needs {needed_gib(options.size_gib):.0f} GiB free; lower --size-gib, or change --work")
    if options.user not in (user.pw_name for user in pwd.getpwall() if user.pw_uid != 0):
        sys.exit(f"--user {options.user} must be an existing user other than root")


def selected_trials(options: argparse.Namespace) -> list[Trial]:
    if not options.driver_dir:
        sys.exit("--driver-dir is missing; start the benchmark with scripts/bench.sh")
    return driver_cases.trials(
        options.event, options.route, options.driver, are_together=options.together, runs=options.driver_runs
    )


def versions(settings: Settings, scenarios: list[str], trials: list[Trial]) -> dict[str, str]:
    """The version of each program that the run needs. Exits if one is missing."""
    needed: dict[str, str | Path | None] = {"etcd": "etcd", "postgres": settings.pg_bin / "postgres"}
    if "headline" in scenarios:
        needed["driver-dir"] = settings.drivers and settings.drivers / "python/bin/python"
        # It sets up the peer's cluster too.
        needed["tamada"] = settings.tamada
    if "headline" in scenarios or any(Route.POOLER in trial.routes for trial in trials):
        needed["new-pgbouncer"] = settings.new_pgbouncer
    if any(trial.event is Event.MAJOR_UPGRADE for trial in trials):
        needed["majors"] = settings.majors and settings.majors / "18/bin/postgres"
    if "major-upgrade" in scenarios:
        needed["pgbouncer"] = "pgbouncer"
    if "real-size" in scenarios:
        needed["pgbackrest"] = settings.pgbackrest
    if not set(scenarios).isdisjoint(plan.UPGRADES):
        needed["majors"] = settings.majors and settings.majors / "18/bin/postgres"
    if System.TAMADA in settings.systems:
        needed["tamada"] = settings.tamada
    if settings.baseline:
        needed["baseline"] = settings.baseline
    if System.PEER in settings.systems:
        needed["patroni"] = settings.patroni
        if not set(scenarios).isdisjoint(["throughput", "drivers", "headline"]):
            needed |= {"vip-manager": settings.vip_manager, "haproxy": "haproxy"}
    found = {}
    for name, program in needed.items():
        if program is None:
            sys.exit(f"--{name} is missing; give it, or leave out what needs it with --system or --scenario")
        if (path := shutil.which(program, path=PATH)) is None:
            sys.exit(f"{program} not found or not executable")
        option = {"haproxy": "-v", "pgbackrest": "version"}.get(name, "--version")
        found[name] = subprocess.check_output([path, option], text=True, timeout=60).partition("\n")[0]
        if name in ("tamada", "baseline"):
            # Builds between two releases have the same version.
            found[name] += f" (SHA-256 {hashlib.sha256(Path(path).read_bytes()).hexdigest()[:12]})"
    return found


def main() -> int:
    options = parser().parse_args()
    if options.publish and options.runs < PUBLISHED_RUNS:
        sys.exit(f"the manual's figures are from {PUBLISHED_RUNS} runs; raise --runs, or leave out --publish")
    if options.publish and options.system:
        sys.exit("the manual compares both programs in one run; leave out --system, or --publish")
    scenarios = options.scenario or list(plan.PUBLISHED if options.publish else plan.SCENARIOS)
    if options.publish and set(scenarios).isdisjoint([*plan.PUBLISHED, *plan.UPGRADES]):
        sys.exit(f"the manual has tables only of {', '.join(plan.PUBLISHED)}; leave out --publish")
    check_machine(options, scenarios)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    trials = selected_trials(options) if "drivers" in scenarios else []
    settings = Settings(
        tamada=options.tamada,
        baseline=options.baseline,
        patroni=options.patroni,
        vip_manager=options.vip_manager,
        pg_bin=options.pg_bin,
        majors=options.majors,
        pgbackrest=options.pgbackrest,
        drivers=options.driver_dir,
        new_pgbouncer=options.new_pgbouncer,
        user=options.user,
        systems=(System(options.system),) if options.system else tuple(System),
        runs=options.runs,
        failovers=options.failovers,
        seconds=options.seconds,
        copy_mib=options.copy_mib,
        size_gib=options.size_gib,
    )
    stages = plan.stages(scenarios, settings.systems, trials, has_baseline=bool(settings.baseline), runs=settings.runs)
    if not stages:
        sys.exit("nothing is selected: the scenario has no peer, or the event no such route")
    results = Results(options.output, settings, versions(settings, scenarios, trials))
    if options.resume:
        results.resume(options.resume, [job.name for stage in stages for job in stage])
    with tempfile.TemporaryDirectory(prefix="tamada-bench-", dir=options.work) as work:
        os.chmod(work, 0o755)
        runner = Runner(settings, results, Path(work))
        try:
            for stage in stages:
                runner.run_stage(stage)
        except KeyboardInterrupt:
            return 130
        finally:
            print(results.markdown(), flush=True)
    # No published figure is the baseline's, and an older release may fail where this one was mended.
    if options.publish and set(results.failures) <= {f"{headline.PREFIX}{headline.Subject.BASELINE}"}:
        results.publish(options.publish)
    if results.failures:
        print(f"To repeat only the jobs that failed, add: --resume {options.output}", file=sys.stderr)
    return 1 if results.failures or results.violations() else 0


try:
    sys.exit(main())
except BenchError as error:
    sys.exit(str(error))
