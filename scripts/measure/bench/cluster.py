"""A cluster under Tamada or Patroni: a host for each member, one for etcd and one for the application."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass

from .job import Environment
from .model import BenchError, System
from .network import INTERFACE, VIP, Command, Host, Process, as_user
from .waiting import wait_for
from .web import request

SCOPE = "bench"
LEADER_KEY = f"/service/{SCOPE}/leader"
POSTGRES_PORT = 5432
REST_PORT = 8008
ETCD_PORT = 2379


@dataclass(frozen=True)
class Timing:
    ttl: int
    loop_wait: int
    retry_timeout: int


# The lowest values that Patroni accepts. Both systems use them, unless a scenario waits for the lock to expire.
COMMON_TIMING = Timing(ttl=20, loop_wait=1, retry_timeout=3)
SHORT_TIMING = Timing(ttl=5, loop_wait=1, retry_timeout=2)


@dataclass
class Member:
    host: Host
    agent: Process | None = None
    vip_manager: Process | None = None


class Cluster:
    def __init__(self, env: Environment, system: System, timing: Timing = COMMON_TIMING, size: int = 3) -> None:
        self.env = env
        self.system = system
        self.timing = timing
        self.members = [Member(env.network.add_host(f"n{number + 1}")) for number in range(size)]
        self.etcd = env.network.add_host("etcd")
        self.app = env.network.add_host("app")
        self._has_vip = False

    def start(
        self, *, vip: bool = False, sections: Mapping[str, object] | None = None, port: int = POSTGRES_PORT
    ) -> None:
        """Bootstraps the cluster. `sections` are added to each member's file; `port` is the one that it publishes."""
        self._has_vip = vip
        self.start_etcd()
        for member in self.members:
            configuration = self._configuration(member.host, port) | dict(sections or {})
            self.env.write_yaml(f"{member.host.name}.yml", configuration)
            self.start_member(member)
            wait_for("there is a primary", self.primary)
        self.sql(self.wait_until_healthy(), "create table probe (at timestamptz default now())")

    def start_etcd(self) -> None:
        url = f"http://{self.etcd.address}:{ETCD_PORT}"
        options = ["--data-dir=etcd", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        self.etcd.spawn("server", as_user(self.env.settings.user, ["etcd", *options]))
        wait_for("etcd is ready", lambda: request(self.app, self.etcd.address, ETCD_PORT, "/health")[0] == 200)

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
            member.vip_manager = host.spawn("vip-manager", self._vip_manager(host))

    def dcs_sections(self) -> dict[str, object]:
        return {"scope": SCOPE, "etcd3": {"hosts": f"{self.etcd.address}:{ETCD_PORT}"}}

    def _configuration(self, host: Host, port: int) -> dict[str, object]:
        directory = self.env.network.directory
        dynamic = {"use_pg_rewind": True, "parameters": {"wal_keep_size": "128MB"}}
        configuration = self.dcs_sections() | {
            "name": host.name,
            "restapi": {"listen": f"0.0.0.0:{REST_PORT}", "connect_address": f"{host.address}:{REST_PORT}"},
            "bootstrap": {
                "dcs": asdict(self.timing) | {"postgresql": dynamic},
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
            },
            "postgresql": {
                "listen": f"0.0.0.0:{POSTGRES_PORT}",
                "connect_address": f"{host.address}:{port}",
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

    def _vip_manager(self, host: Host) -> Command:
        return [
            str(self.env.settings.vip_manager),
            f"--ip={VIP}",
            "--netmask=24",
            f"--interface={INTERFACE}",
            f"--trigger-key={LEADER_KEY}",
            f"--trigger-value={host.name}",
            f"--dcs-endpoints=http://{self.etcd.address}:{ETCD_PORT}",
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

    def wait_until_healthy(self) -> Member:
        """Waits until all replicas stream and only the primary has the VIP, and returns the primary."""

        def streams(member: Member) -> bool:
            status, text = self.get(member, "/replica")
            return status == 200 and json.loads(text).get("replication_state") == "streaming"

        def check() -> Member | None:
            primary = self.primary()
            return primary if all(member is primary or streams(member) for member in self.members) else None

        primary = wait_for("there is a primary and all replicas stream", check)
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
