"""A cluster and its application hosts, set up by the README's commands. No file is edited."""

import ssl
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from .cluster import POSTGRES_PORT, SCOPE, Member
from .init_cluster import InitCluster, OnDisk
from .job import Environment
from .machines import Machine
from .model import BenchError, System
from .network import Command, Host, as_user
from .waiting import wait_for

POOLER_PORT = 6432


class InstalledCluster(InitCluster):
    """Needs `machines.install_package`."""

    def __init__(self, env: Environment, on_disk: OnDisk, *, has_witness: bool = False) -> None:
        super().__init__(env, System.TAMADA, on_disk, has_witness=has_witness)
        self.machines = {
            host: Machine(host, env.network.directory, self._disk(host) if host in self.disks else None)
            for host in (member.host for member in self.members)
        }
        self._first = self.machines[self.members[0].host]

    def install(self, flags: Sequence[str]) -> None:
        self._is_synchronous, self._has_vip = True, any(flag.startswith("--vip") for flag in flags)
        hosts = [f"{host.name}={host.address}" for host in self.machines]
        hosts += [f"--witness={self.dcs_host.address}"] if self._has_witness else []
        self._first.run(["tamada", "init", f"--name={SCOPE}", f"--bin-dir={self.env.settings.pg_bin}", *flags, *hosts])
        self._tls = ssl.create_default_context(cafile=self.ca_certificate())
        self._present_certificate(self.ca_certificate().parents[1])
        if self._has_witness:
            witness = Machine(self.dcs_host, self.env.network.directory)
            witness.install(f"{SCOPE}/witness")
            witness.start("tamada-witness", log="witness")
        for member in self.members:
            self.machines[member.host].install(f"{SCOPE}/{member.host.name}")
            self.start_member(member)

    def ca_certificate(self) -> Path:
        return self.env.network.directory / SCOPE / "ca/ca.crt"

    def add_client(self, host: Host, *, has_pooler: bool) -> Machine:
        machine, named = Machine(host, self.env.network.directory), f"{host.name}={host.address}"
        pooler = [f"--pooler-port={POOLER_PORT}"] if has_pooler else []
        self._first.run(["tamada", "init", "client", SCOPE, named, *pooler])
        for unit in machine.install(f"{SCOPE}/{host.name}"):
            machine.start(unit, log=unit)
        wait_for(f"{host.name} listens", lambda: host.run(["ss", "-Hltn", f"sport = :{POSTGRES_PORT}"]), timeout=30)
        if has_pooler:
            self.repeat_ctl("pooler", "add", SCOPE, f"{named}:{POOLER_PORT}")
        return machine

    def start_member(self, member: Member) -> None:
        self.machines[member.host].boot()
        member.agent = self.machines[member.host].start("tamada", log="agent")

    def sql(self, member: Member, statement: str) -> str:
        psql: Command = [self.env.settings.pg_bin / "psql", "-AtXc", statement]
        return self.machines[member.host].run(as_user("postgres", psql))

    def ctl(self, *words: str) -> str:
        return self._first.run(["tamadactl", *words])

    def repeat_ctl(self, *words: str, until: str = "") -> None:
        """For a command that gives up if a member is slow to respond. Ends when it succeeds and prints `until`."""

        def succeeds() -> bool:
            with suppress(BenchError):
                return until in self.ctl(*words)
            return False

        wait_for(f"tamadactl {' '.join(words)} succeeds; see {self._first.host.log_file('commands')}", succeeds, 60)
