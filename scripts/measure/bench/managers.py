"""What keeps the cluster of the scenario `headline` available: Tamada, or Patroni. The floor is in bare_script.py."""

import re
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import asdict

from .cluster import COMMON_TIMING, POSTGRES_PORT, REST_PORT, SCOPE, Member, Timing
from .dcs import ETCD_PORT, start_etcd_node
from .headline_cluster import DATA_DIR, TLS, HeadlineCluster
from .machines import SERVER_STATE
from .model import BenchError
from .network import as_user
from .usage import process_name
from .waiting import wait_for
from .web import request

TIMING_SECONDS = 6


class Manager(ABC):
    # The names of its lasting processes.
    programs: tuple[str, ...] = ()

    def __init__(self, cluster: HeadlineCluster) -> None:
        self.cluster = cluster

    def pids(self) -> list[int]:
        return [pid for host in self.cluster.servers for pid in host.pids() if process_name(pid) in self.programs]

    @abstractmethod
    def boot(self, member: Member) -> None:
        """Starts what runs on a host that has lost power."""

    @abstractmethod
    def could_promote(self, standby: Member) -> bool:
        """Whether it has recorded the standby as synchronous."""

    @abstractmethod
    def switch_over(self, primary: Member, *, is_pooled: bool) -> None: ...

    def set_parameter(self, name: str, value: str) -> None:
        self.edit_config(f"--pg={name}={value}")

    def edit_config(self, *options: str) -> None:
        raise BenchError("it has no dynamic configuration")

    def set_timing(self, timing: Timing) -> None:
        self.edit_config(*(f"--set={name}={value:g}" for name, value in asdict(timing).items()))
        # Meanwhile each member reads the change, and renews its lease with it.
        time.sleep(TIMING_SECONDS)

    def pooled(self) -> AbstractContextManager[None]:
        """PgBouncer runs during the `with` block."""
        return nullcontext()

    def fast_failover(self) -> AbstractContextManager[None]:
        raise BenchError("it has no fast failover")

    def watching(self, primary: Member) -> AbstractContextManager[None]:
        """The primary's host must be lost in the `with` block."""
        return nullcontext()


class Tamada(Manager):
    programs = ("tamada", "tamada-guard")
    _is_fast = False

    def boot(self, member: Member) -> None:
        self.cluster.start_member(member)

    def could_promote(self, standby: Member) -> bool:
        return self.cluster.get(standby, "/quorum")[0] == 200

    def switch_over(self, primary: Member, *, is_pooled: bool) -> None:
        self.cluster.ctl("switchover", "--force")

    def edit_config(self, *options: str) -> None:
        self.cluster.ctl("edit-config", "--force", *options)

    @contextmanager
    def pooled(self) -> Iterator[None]:
        self.cluster.add_pooler()
        yield
        self.cluster.remove_pooler()

    @contextmanager
    def fast_failover(self) -> Iterator[None]:
        self.edit_config("--set=fast_failover=true")
        self._is_fast = True
        yield
        self._is_fast = False
        self.edit_config("--set=fast_failover=null")

    def watching(self, primary: Member) -> AbstractContextManager[None]:
        if self._is_fast:
            wait_for("fast failover is in force", lambda: "fast failover is in force" in self.cluster.ctl("why"))
        return nullcontext()


class Patroni(Manager):
    """With its shortest timeouts, a node of etcd on each of the three hosts, and vip-manager."""

    programs = ("patroni", "etcd", "vip-manager")
    # The parameters in Tamada's postgresql.conf that Patroni sets by itself.
    OWN = re.compile("primary_|recovery_|restore_command|synchronous_standby|listen_|port|cluster_name|hba_|ident_")

    def __init__(self, cluster: HeadlineCluster) -> None:
        super().__init__(cluster)
        primary = cluster.hand_over()
        self._parameters = {member.host: self._read_parameters(member) for member in cluster.members}
        for member in cluster.members:
            # Patroni would prefer Tamada's dynamic configuration to `bootstrap.dcs`.
            (cluster.data_dir(member.host) / "patroni.dynamic.json").unlink()
        for host in cluster.servers:
            start_etcd_node(cluster.env, host, cluster.servers)
        self._start(primary)
        wait_for("Patroni has a primary", lambda: self._request(primary, "/primary") == 200)
        self._start(cluster.other(primary))
        # It writes the key that `edit-config` needs only after it has taken the lock.
        wait_for("Patroni has a dynamic configuration", lambda: self._request(primary, "/config") == 200)

    def _read_parameters(self, member: Member) -> dict[str, str]:
        written = (self.cluster.data_dir(member.host) / "postgresql.conf").read_text()
        settings = re.findall(r"^([\w.]+) = '(.*)'$", written, re.MULTILINE)
        return {name: value.replace("''", "'") for name, value in settings if not self.OWN.match(name)}

    def _configuration(self, member: Member) -> dict[str, object]:
        cluster, address = self.cluster, member.host.address
        users = {"superuser": "postgres", "replication": "replicator", "rewind": "rewinder"}
        postgresql = {"use_pg_rewind": True, "parameters": self._parameters[member.host]}
        return {
            "scope": SCOPE,
            "name": member.host.name,
            "etcd3": {"hosts": [f"{host.address}:{ETCD_PORT}" for host in cluster.servers]},
            "restapi": {"listen": f"0.0.0.0:{REST_PORT}", "connect_address": f"{address}:{REST_PORT}"},
            "bootstrap": {"dcs": asdict(COMMON_TIMING) | {"synchronous_mode": "quorum", "postgresql": postgresql}},
            "postgresql": {
                "listen": f"*:{POSTGRES_PORT}",
                "connect_address": f"{address}:{POSTGRES_PORT}",
                "data_dir": DATA_DIR,
                "bin_dir": str(cluster.env.settings.pg_bin),
                "pgpass": f"{SERVER_STATE}/pgpass",
                "parameters": {"archive_command": self._parameters[member.host]["archive_command"]},
                "authentication": {
                    kind: {"username": user, "password": cluster.password(user)} | TLS for kind, user in users.items()
                },
            },
        }

    def _start(self, member: Member) -> None:
        cluster, host = self.cluster, member.host
        file = cluster.env.write_yaml(f"{host.name}.yml", self._configuration(member))
        member.agent = cluster.machines[host].spawn(
            "patroni", as_user("postgres", [str(cluster.env.settings.patroni), file])
        )
        host.spawn("vip-manager", cluster.vip_manager(host))

    def _request(self, member: Member, path: str) -> int:
        return request(self.cluster.app, member.host.address, REST_PORT, path)[0]

    def _ctl(self, *words: str) -> None:
        file = self.cluster.env.network.directory / f"{self.cluster.members[0].host.name}.yml"
        self.cluster.app.run([f"{self.cluster.env.settings.patroni}ctl", "-c", file, *words, "--force"])

    def boot(self, member: Member) -> None:
        self.cluster.machines[member.host].boot()
        start_etcd_node(self.cluster.env, member.host, self.cluster.servers)
        self._start(member)

    def could_promote(self, standby: Member) -> bool:
        return self._request(standby, "/quorum") == 200

    def switch_over(self, primary: Member, *, is_pooled: bool) -> None:
        self._ctl("switchover", f"--candidate={self.cluster.other(primary).host.name}")

    def edit_config(self, *options: str) -> None:
        self._ctl("edit-config", *options)
