"""A job: one scenario on one cluster, and the environment that it runs in."""

import json
import os
import pwd
import shutil
import socket
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from .model import Sample, Settings
from .network import Network


@dataclass(frozen=True)
class Environment:
    settings: Settings
    network: Network
    # Takes the file systems that the runner must thaw; see disks.py.
    runner: socket.socket

    def write(self, name: str, text: str) -> Path:
        """Writes a file that belongs to the user of the servers."""
        path = self.network.directory / name
        path.unlink(missing_ok=True)
        # Exclusive creation, so that root never writes through a link of that user.
        with path.open("x") as file:
            file.write(text)
            os.fchown(file.fileno(), pwd.getpwnam(self.settings.user).pw_uid, -1)
        return path

    def with_baseline(self) -> "Environment":
        """The same with the earlier binary, under the name that its commands need."""
        binary = Path(shutil.copy(str(self.settings.baseline), self.network.directory / "tamada"))
        return replace(self, settings=replace(self.settings, tamada=binary))

    def write_yaml(self, name: str, content: object) -> Path:
        # JSON is a subset of YAML.
        return self.write(name, json.dumps(content, indent=2))


@dataclass(frozen=True)
class Job:
    name: str
    measure: Callable[[Environment], Iterator[Sample]]
    # Keeps the data on a tmpfs, for a job whose figures do not depend on fsync.
    in_memory: bool = False
    # In seconds, beyond a minute for each of `--failovers`.
    timeout: float = 1800
