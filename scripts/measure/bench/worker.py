"""Runs one job inside the namespaces that runner.py has created, and prints each sample as a line of JSON."""

import json
import os
import pickle
import pwd
import resource
import shutil
import socket
import sys
from dataclasses import asdict, replace
from pathlib import Path

from .job import Environment, Job
from .model import BenchError, Settings
from .network import Network, run


def work(job: Job, settings: Settings, directory: Path, logs: Path, runner: int) -> None:
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    # Killed servers leave files there.
    run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"])
    if job.in_memory:
        run(["mount", "-t", "tmpfs", "tmpfs", directory])
    directory.chmod(0o755)
    if settings.tamada:
        # The servers' user may have no access to the checkout.
        settings = replace(settings, tamada=Path(shutil.copy(settings.tamada, directory / "tamada")))
    # The servers may create files here, but not replace root's.
    os.chown(directory, 0, pwd.getpwnam(settings.user).pw_gid)
    directory.chmod(0o1775)
    for sample in job.measure(Environment(settings, Network(directory, logs), socket.socket(fileno=runner))):
        print(json.dumps(asdict(sample)), flush=True)


if __name__ == "__main__":
    if os.getppid() != 1:
        sys.exit("the worker must run in namespaces of its own; start the benchmark with: python3 -m bench")
    try:
        work(*pickle.load(sys.stdin.buffer))
    except BenchError as error:
        sys.exit(str(error))
