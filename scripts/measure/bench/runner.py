"""Runs jobs, each in PID, mount, IPC and network namespaces of its own, and collects their samples.

When a job ends, however it ends, the kernel kills its processes and removes its network.
"""

import json
import os
import pickle
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .disks import thawed_afterwards
from .job import Job
from .model import Sample, Settings, System
from .network import INIT
from .results import Results
from .scenarios.real_size import needed_gib

UNSHARE = ["unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
# Clusters that bootstrap at the same moment would saturate the machine.
STAGGER_SECONDS = 3
# Enough for any stage but that of `real-size`.
STAGE_GIB = 20


class Runner:
    def __init__(self, settings: Settings, results: Results, work: Path) -> None:
        self._settings = settings
        self._results = results
        self._work = work
        self._start = time.monotonic()
        self._workers: list[subprocess.Popen[bytes]] = []

    def run_stage(self, jobs: list[Job]) -> None:
        jobs = [job for job in jobs if job.name not in self._results.finished]
        if not jobs:
            return
        self._make_room()
        # Data that an earlier stage has written must not slow down this stage's fsync calls.
        os.sync()
        with ThreadPoolExecutor(len(jobs)) as pool:
            try:
                running = [pool.submit(self._run, jobs[0])]
                for job in jobs[1:]:
                    time.sleep(STAGGER_SECONDS)
                    running.append(pool.submit(self._run, job))
                for future in running:
                    future.result()
            finally:
                for worker in self._workers:
                    worker.kill()

    def _make_room(self) -> None:
        """Removes earlier stages' data only if needed, because on some disks that disturbs the next job."""
        if shutil.disk_usage(self._work).free < (STAGE_GIB + needed_gib(self._settings.size_gib)) * 2**30:
            for directory in self._work.iterdir():
                shutil.rmtree(directory)

    def _run(self, job: Job) -> None:
        logs = self._results.directory / "logs" / job.name
        logs.mkdir(parents=True)
        directory = self._work / job.name
        directory.mkdir()
        self._progress(job, "started")
        samples = []
        command = [*UNSHARE, *INIT, sys.executable, "-m", f"{__package__}.worker"]
        with (
            (logs / "job.log").open("wb") as log,
            thawed_afterwards() as disks,
            subprocess.Popen(
                command,
                cwd=Path(__file__).parents[1],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                pass_fds=[disks.fileno()],
            ) as worker,
        ):
            assert worker.stdin and worker.stdout
            self._workers.append(worker)
            timeout = threading.Timer(job.timeout + 60 * self._settings.failovers, worker.kill)
            timeout.daemon = True
            timeout.start()
            pickle.dump((job, self._settings, directory, logs, disks.fileno()), worker.stdin)
            worker.stdin.close()
            for line in worker.stdout:
                fields = json.loads(line)
                sample = Sample(fields["case"], System(fields["system"]), fields["values"])
                samples.append(sample)
                self._results.add(sample)
                values = " ".join(f"{name}={round(value, 3):g}" for name, value in sample.values.items())
                labels = [label for label in (sample.case, sample.system) if label not in job.name]
                self._progress(job, " ".join([*labels, values]))
            timeout.cancel()
        if worker.returncode == 0:
            self._results.finish(job.name, samples)
        else:
            lines = (logs / "job.log").read_text().splitlines()
            reason = lines[-1] if lines else "interrupted or timed out"
            self._results.add_failure(job.name, reason)
            self._progress(job, f"FAILED: {reason} (logs: {logs})")

    def _progress(self, job: Job, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self._start), 60)
        sys.stderr.write(f"{minutes:2}:{seconds:02} {job.name}: {text}\n")
