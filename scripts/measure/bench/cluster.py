"""A cluster under Tamada or Patroni: a host for each member, one for the DCS and one for the application."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path

from .dcs import ETCD_PORT, start_etcd
from .job import Environment
from .model import BenchError, System
from .network import INTERFACE, VIP, Command, Host, Process, as_user
from .usage import process_name
from .waiting import wait_for
from .web import request

SCOPE = "bench"
LEADER_KEY = f"/service/{SCOPE}/leader"
POSTGRES_PORT = 5432
REST_PORT = 8008


@dataclass(frozen=True)
class Timing:
    ttl: float
    loop_wait: float
    retry_timeout: float


# The lowest values that Patroni accepts.
COMMON_TIMING = Timing(ttl=20, loop_wait=1, retry_timeout=3)


@dataclass
class Member:
    host: Host
    agent: Process | None = None
    vip_manager: Process | None = None

    def kill(self) -> None:
        self.host.kill_processes()
        if self.agent is not None:
            self.agent.wait()
        self.agent = None

    def agent_pids(self) -> list[int]:
        """The agent, and Tamada's guard."""
        return [pid for pid in self.host.pids() if process_name(pid) in ("tamada", "tamada-guard", "patroni")]


class Cluster:
    def __init__(self, env: Environment, system: System, timing: Timing = COMMON_TIMING, size: int = 3) -> None:
        self.env = env
        self.system = system
        self.timing = timing
        self.members = [Member(env.network.add_host(f"n{number + 1}")) for number in range(size)]
        self.dcs_host = env.network.add_host("dcs")
        self.app = env.network.add_host("app")
        self._has_vip = False
        self._is_synchronous = False

    def start(
        self, *, vip: bool = False, dynamic: Mapping[str, object] | None = None, initdb: Sequence[object] = ()
    ) -> None:
        """Bootstraps the cluster on one node of etcd."""
        self._has_vip = vip
        self._is_synchronous = (dynamic or {}).get("synchronous_mode", "off") != "off"
        start_etcd(self.env, self.dcs_host)
        postgresql = {"use_pg_rewind": True, "parameters": {"wal_keep_size": "128MB"}}
        bootstrap = {
            "dcs": {**asdict(self.timing), "postgresql": postgresql, **(dynamic or {})},
            "initdb": [{"encoding": "UTF8"}, "data-checksums", *initdb],
        }
        for member in self.members:
            configuration = self._configuration(member.host) | {"bootstrap": bootstrap}
            self.env.write_yaml(f"{member.host.name}.yml", configuration)
            self.start_member(member)
            self.wait_for_primary()
            wait_for(f"{member.host.name} runs", partial(self._is_running, member))
        self.sql(self.wait_until_healthy(), "create table probe (number bigint)")

    def _is_running(self, member: Member) -> bool:
        return self.get(member, "/health")[0] == 200

    def is_synchronous_standby(self, member: Member) -> bool:
        return any(self.get(member, path)[0] == 200 for path in ("/synchronous", "/quorum"))

    def start_member(self, member: Member) -> None:
        """Starts the agent and the peer's vip-manager, unless they are running."""
        settings, host = self.env.settings, member.host
        is_tamada = self.system is System.TAMADA
        if member.agent is None or member.agent.poll() is not None:
            program = [str(settings.tamada), "run"] if is_tamada else [str(settings.patroni)]
            command = [*program, f"{host.name}.yml"]
            member.agent = host.spawn(
                "agent", as_user(settings.user, command, manages_addresses=is_tamada and self._has_vip)
            )
        if self._has_vip and not is_tamada and (member.vip_manager is None or member.vip_manager.poll() is not None):
            member.vip_manager = host.spawn("vip-manager", self.vip_manager(host))

    def dcs_sections(self) -> dict[str, object]:
        return {"scope": SCOPE, "etcd3": {"hosts": f"{self.dcs_host.address}:{ETCD_PORT}"}}

    def client_file(self, name: str, sections: Mapping[str, object]) -> Path:
        """Writes the configuration of a program that reads the DCS and is no member."""
        return self.env.write_yaml(name, {**self.dcs_sections(), **sections})

    def addresses(self) -> str:
        """All members, as a list of hosts for libpq."""
        return ",".join(member.host.address for member in self.members)

    def _configuration(self, host: Host) -> dict[str, object]:
        directory = self.env.network.directory
        configuration = self.dcs_sections() | {
            "name": host.name,
            "restapi": {"listen": f"0.0.0.0:{REST_PORT}", "connect_address": f"{host.address}:{REST_PORT}"},
            "postgresql": {
                "listen": f"0.0.0.0:{POSTGRES_PORT}",
                "connect_address": f"{host.address}:{POSTGRES_PORT}",
                "data_dir": str(directory / host.name),
                "bin_dir": str(self.env.settings.pg_bin),
                "pgpass": str(directory / f"{host.name}.pgpass"),
                "pg_hba": ["host all all samenet trust", "host replication all samenet trust"],
                "authentication": {
                    "superuser": {"username": "postgres", "password": "bench"},
                    "replication": {"username": "replicator", "password": "bench"},
                },
                "parameters": {"unix_socket_directories": ""},
                "basebackup": [{"checkpoint": "fast"}],
            },
        }
        if self._has_vip and self.system is System.TAMADA:
            configuration["vip"] = {"addresses": [{"address": f"{VIP}/24", "interface": INTERFACE}]}
        return configuration

    def vip_manager(self, host: Host) -> Command:
        return [
            str(self.env.settings.vip_manager),
            f"--ip={VIP}",
            "--netmask=24",
            f"--interface={INTERFACE}",
            f"--trigger-key={LEADER_KEY}",
            f"--trigger-value={host.name}",
            f"--dcs-endpoints=http://{self.dcs_host.address}:{ETCD_PORT}",
        ]

    def get(self, member: Member, path: str) -> tuple[int, str]:
        return request(self.app, member.host.address, REST_PORT, path)

    def sql(self, member: Member, statement: str) -> str:
        return self.app.run([self.env.settings.pg_bin / "psql", "-AtXc", statement, conninfo(member.host.address)])

    def primary(self) -> Member | None:
        for member in self.members:
            if member.agent is not None and member.agent.poll() is not None:
                log = member.host.log_file("agent")
                raise BenchError(
                    f"the agent of {member.host.name} exited with code {member.agent.returncode}; see {log}"
                )
        return next((member for member in self.members if self.get(member, "/primary")[0] == 200), None)

    def wait_for_primary(self) -> Member:
        return wait_for("there is a primary", self.primary)

    def wait_until_healthy(self) -> Member:
        """Waits until all replicas stream and only the primary has the VIP, and returns the primary."""

        def streams(member: Member) -> bool:
            status, text = self.get(member, "/replica")
            return status == 200 and json.loads(text).get("replication_state") == "streaming"

        def check() -> Member | None:
            primary = self.primary()
            return primary if all(member is primary or streams(member) for member in self.members) else None

        primary = wait_for("there is a primary and all replicas stream", check)
        if self._is_synchronous:
            wait_for("/sync names a standby", lambda: any(map(self.is_synchronous_standby, self.members)))
        if self._has_vip:
            wait_for("only the primary has the VIP", lambda: [m for m in self.members if m.host.has_vip()] == [primary])
        return primary

    def switch_over(self, primary: Member) -> None:
        """Moves the leader role to the next member."""
        candidate = self.members[(self.members.index(primary) + 1) % len(self.members)]
        body = {"leader": primary.host.name, "candidate": candidate.host.name}

        def accepted() -> bool:
            status, text = request(self.app, primary.host.address, REST_PORT, "/switchover", body, timeout=60)
            # 412 changes nothing: the candidate lags, or has not yet published its state. With 503, Patroni may
            # only have stopped waiting for the result.
            if status not in (200, 412, 503):
                raise BenchError(f"POST /switchover returned {status}: {text}")
            return status != 412

        wait_for("the switchover is accepted", accepted)
        wait_for(f"{candidate.host.name} is the primary", lambda: self.get(candidate, "/primary")[0] == 200)


def conninfo(address: str, port: int = POSTGRES_PORT) -> str:
    return f"host={address} port={port} user=postgres dbname=postgres sslmode=disable gssencmode=disable"
