"""Runs pgbench on the application's host, and reads its results."""

import re

from .cluster import POSTGRES_PORT, Cluster, conninfo
from .model import BenchError
from .network import Command, Host

CLIENTS = 16


def _command(cluster: Cluster, address: str, port: int, *options: str, login: str = "") -> Command:
    return [
        cluster.env.settings.pg_bin / "pgbench",
        *options,
        f"{conninfo(address, port)} target_session_attrs=read-write {login}",
    ]


def _figure(pattern: str, output: str) -> float:
    found = re.search(pattern, output)
    if found is None:
        raise BenchError(f"pgbench printed no result: {output.strip()}")
    return float(found[1])


def initialize(cluster: Cluster, address: str, port: int) -> None:
    cluster.app.run(_command(cluster, address, port, "--initialize", "--scale=4"))


def select_only(cluster: Cluster, address: str, port: int) -> tuple[float, float]:
    """Runs for a second. Returns the transactions per second, and their number."""
    options = ["--select-only", "--no-vacuum", f"--client={CLIENTS}", "--time=1"]
    output = cluster.app.run(_command(cluster, address, port, *options))
    return _figure(r"tps = ([\d.]+)", output), _figure(r"actually processed: (\d+)", output)


def latency_ms(cluster: Cluster, address: str, clients: int, synchronous_commit: str) -> float:
    """The mean latency of the default transaction, over a second."""
    command = _command(cluster, address, POSTGRES_PORT, "--no-vacuum", f"--client={clients}", "--time=1")
    output = cluster.app.run(["env", f"PGOPTIONS=-csynchronous_commit={synchronous_commit}", *command])
    return _figure(r"latency average = ([\d.]+) ms", output)


class Load:
    """Runs until `kill` or `abort` is called. Without `options`, pgbench's default transaction at full speed."""

    def __init__(
        self,
        cluster: Cluster,
        address: str,
        port: int,
        *options: str,
        clients: int = CLIENTS,
        host: Host | None = None,
        login: str = "",
    ) -> None:
        host = host or cluster.app
        self._log = host.log_file("pgbench")
        self._offset = self._log.stat().st_size if self._log.exists() else 0
        options = ("--no-vacuum", f"--client={clients}", "--time=86400", *options)
        self._process = host.spawn("pgbench", _command(cluster, address, port, *options, login=login))

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def abort(self) -> int:
        """Returns the number of failed transactions. A client of pgbench ends at its first error."""
        self.kill()
        output = self._log.read_bytes()[self._offset :].decode()
        return len(set(re.findall(r"error: client (\d+) ", output)))
