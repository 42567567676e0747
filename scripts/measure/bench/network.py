"""Hosts as unnamed network namespaces on one bridge, and the processes that run on them.

This module runs only inside a job's own PID, mount and network namespaces (see runner.py). The bridge is in the job's
network namespace, and /proc shows only the job's processes.
"""

import ctypes
import os
import pwd
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path

from .model import BenchError
from .waiting import wait_for

CLONE_NEWNET = 0x40000000
INTERFACE = "eth0"
VIP = "10.0.0.100"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# The shell is process 1, and reaps orphans. PostgreSQL does not start while a former postmaster is a zombie.
INIT = ["sh", "-c", '"$@"; exit $?', "init"]

Command = Sequence[str | Path]
Process = subprocess.Popen[bytes]

_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _open_namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


@contextmanager
def _restoring_namespace() -> Iterator[None]:
    previous = _open_namespace()
    try:
        yield
    finally:
        _check(_libc.setns(previous, CLONE_NEWNET))
        os.close(previous)


def run(command: Command) -> str:
    """Runs a command to its end in the calling thread's network namespace, and returns its output."""
    done = subprocess.run(command, env={"PATH": PATH}, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode != 0:
        raise BenchError(f"{command[0]} exited with code {done.returncode}: {done.stderr.strip()}")
    return done.stdout


def as_user(user: str, command: Command, *, manages_addresses: bool = False) -> Command:
    """Wraps a command so that it runs as this user, as a service manager would start it."""
    ids = [f"--reuid={user}", f"--regid={pwd.getpwnam(user).pw_gid}", "--init-groups"]
    capabilities = ["--inh-caps=+net_admin,+net_raw", "--ambient-caps=+net_admin,+net_raw"]
    return ["setpriv", *ids, *(capabilities if manages_addresses else []), *command]


class Network:
    """The subnet 10.0.0.0/24. The hosts' programs run in `directory` and log to files in `logs`."""

    def __init__(self, directory: Path, logs: Path) -> None:
        self.directory = directory
        self.logs = logs
        self._hosts = 0
        run(["ip", "link", "add", "switch", "up", "type", "bridge"])

    def add_host(self, name: str) -> "Host":
        self._hosts += 1
        return Host(self, name, f"10.0.0.{self._hosts}")


class Host:
    def __init__(self, network: Network, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self._network = network
        with _restoring_namespace():
            _check(_libc.unshare(CLONE_NEWNET))
            self._namespace = _open_namespace()
        namespace = f"/proc/{os.getpid()}/fd/{self._namespace}"
        run(["ip", "link", "add", "name", name, "type", "veth", "peer", "name", INTERFACE, "netns", namespace])
        self.run(["ip", "link", "set", "lo", "up"])
        self.run(["ip", "address", "add", f"{address}/24", "dev", INTERFACE])
        self.run(["ip", "link", "set", INTERFACE, "up"])
        self.connect()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Sockets and processes that the calling thread creates meanwhile belong to this host."""
        with _restoring_namespace():
            _check(_libc.setns(self._namespace, CLONE_NEWNET))
            yield

    def run(self, command: Command) -> str:
        with self.entered():
            return run(command)

    def log_file(self, program: str) -> Path:
        return self._network.logs / f"{self.name}-{program}.log"

    def spawn(self, program: str, command: Command, *, has_pipes: bool = False) -> Process:
        """Starts a command in a session of its own. `program` names its log file, which with pipes gets only stderr."""
        directory = self._network.directory
        with self.entered(), self.log_file(program).open("ab") as log:
            return subprocess.Popen(
                command,
                env={"PATH": PATH, "HOME": str(directory), "LANG": "C.UTF-8"},
                cwd=directory,
                stdin=subprocess.PIPE if has_pipes else subprocess.DEVNULL,
                stdout=subprocess.PIPE if has_pipes else log,
                stderr=log,
                start_new_session=True,
            )

    def limit_rate(self, rate: str) -> None:
        """What the host sends waits in a queue, as for a link of that speed."""
        self.run(
            ["tc", "qdisc", "add", "dev", INTERFACE, "root", "tbf", "rate", rate, "burst", "128k", "latency", "5ms"]
        )

    def connect(self) -> None:
        run(["ip", "link", "set", "dev", self.name, "master", "switch", "up"])

    def disconnect(self) -> None:
        """Drops all packets from and to this host. Its interface keeps its carrier, so it does not notice."""
        run(["ip", "link", "set", "dev", self.name, "nomaster"])

    def has_vip(self) -> bool:
        return f" {VIP}/" in self.run(["ip", "-oneline", "address", "show", "dev", INTERFACE])

    def pids(self) -> list[int]:
        own = os.fstat(self._namespace).st_ino
        found = []
        for entry in Path("/proc").glob("[0-9]*"):
            # A process can exit at any moment.
            with suppress(OSError):
                if int(entry.name) != os.getpid() and (entry / "ns/net").stat().st_ino == own:
                    found.append(int(entry.name))
        return found

    def kill_processes(self) -> None:
        """Freezes them first, so that none reacts to the death of another."""

        def kill_all() -> bool:
            pids = self.pids()
            for number, pid in product((signal.SIGSTOP, signal.SIGKILL), pids):
                with suppress(ProcessLookupError):
                    os.kill(pid, number)
            return not pids

        wait_for(f"the processes of {self.name} are gone", kill_all)

    def power_off(self) -> None:
        """Kills the host's processes without a packet to its peers. The host loses the VIP, as in a reboot."""
        self.disconnect()
        self.kill_processes()
        self.run(["ip", "address", "flush", "dev", INTERFACE, "to", VIP])
