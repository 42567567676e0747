"""A cluster with the files that `tamada init` writes, or under Patroni with the nearest settings that it accepts."""

import json
import shutil
import ssl
from collections.abc import Mapping
from enum import Enum, auto
from pathlib import Path

from .cluster import (
    COMMON_TIMING,
    REST_PORT,
    SCOPE,
    Cluster,
    Member,
    Timing,
)
from .disks import Disk
from .job import Environment
from .model import BenchError, System
from .network import Command, Host, as_user
from .waiting import wait_for
from .web import request

# What `tamada init` writes. The scenarios need it for their labels, targets and pauses, and `headline` checks it.
INIT_TIMING = Timing(ttl=6, loop_wait=1, retry_timeout=2)


class OnDisk(Enum):
    """What each member keeps on a disk that can hang."""

    NOTHING = auto()
    DATA = auto()
    WAL = auto()


def _as_yaml(sections: Mapping[str, object]) -> str:
    return "".join(f"{name}: {json.dumps(section)}\n" for name, section in sections.items())


def _edited(text: str, changes: Mapping[str, str]) -> str:
    for old, new in changes.items():
        if old not in text:
            raise BenchError(f"the file that `tamada init` wrote does not contain {old!r}")
        text = text.replace(old, new)
    return text


class InitCluster(Cluster):
    """Three members, or two and a witness on the DCS's host."""

    def __init__(
        self, env: Environment, system: System, on_disk: OnDisk = OnDisk.NOTHING, *, has_witness: bool = False
    ) -> None:
        timing = INIT_TIMING if system is System.TAMADA else COMMON_TIMING
        super().__init__(env, system, timing, size=2 if has_witness else 3)
        self._has_witness = has_witness
        self._on_disk = on_disk
        self._tls: ssl.SSLContext | None = None
        self.disks: dict[Host, Disk] = {}
        for host in (member.host for member in self.members):
            self.home(host).mkdir()
            shutil.chown(self.home(host), env.settings.user)
            if on_disk is not OnDisk.NOTHING:
                self.disks[host] = Disk(env, self._disk(host))

    def home(self, host: Host) -> Path:
        return self.env.network.directory / host.name

    def _disk(self, host: Host) -> Path:
        return self.env.network.directory / f"{host.name}-disk"

    def data_dir(self, host: Host) -> Path:
        return (self._disk(host) if self._on_disk is OnDisk.DATA else self.home(host)) / "data"

    def store_dir(self, host: Host) -> Path:
        return self.home(host) / "raft"

    def _wal_options(self, host: Host) -> list[dict[str, str]]:
        return [{"waldir": str(self._disk(host) / "wal")}] if self._on_disk is OnDisk.WAL else []

    def bootstrap(self, sections: Mapping[str, object] | None = None, edits: Mapping[str, str] | None = None) -> None:
        """`sections` and `edits` change the file of each member that runs Tamada."""
        if self.system is System.PEER:
            self.start(dynamic={"synchronous_mode": "quorum"}, initdb=self._wal_options(self.members[0].host))
            return
        output = self.env.network.directory / "init"
        hosts = [f"{member.host.name}={member.host.address}" for member in self.members]
        options = [f"--name={SCOPE}", f"--output={output}", f"--bin-dir={self.env.settings.pg_bin}"]
        hosts += [f"--witness={self.dcs_host.address}"] if self._has_witness else []
        self.app.run(as_user(self.env.settings.user, [str(self.env.settings.tamada), "init", *options, *hosts]))
        self._tls = ssl.create_default_context(cafile=output / "ca/ca.crt")
        self._present_certificate(output)
        if self._has_witness:
            self._start_witness(output / "witness")
        for member in self.members:
            text = _edited(self._adapted(member.host, output / member.host.name), edits or {})
            # An earlier release writes no synchronous mode.
            self._is_synchronous = "synchronous_mode: quorum" in text
            text += _as_yaml(sections or {})
            self.env.write(f"{member.host.name}.yml", text)
            self.start_member(member)
        self.sql(self.wait_until_healthy(), "create table probe (number bigint)")

    def _start_witness(self, generated: Path) -> None:
        changes = {"/etc/tamada": str(generated), f"/var/lib/tamada/{SCOPE}/raft": str(self.store_dir(self.dcs_host))}
        file = self.env.write("witness.yml", _edited((generated / "witness.yml").read_text(), changes))
        self.dcs_host.spawn("witness", as_user(self.env.settings.user, [str(self.env.settings.tamada), "voter", file]))

    def _adapted(self, host: Host, generated: Path) -> str:
        """The hosts share one file system, so the paths change. The benchmark's client needs no password or TLS."""
        state = f"/var/lib/postgresql/{SCOPE}"
        wal = "".join(f"{json.dumps(option)}, " for option in self._wal_options(host))
        text = (generated / "tamada.yml").read_text()
        # An earlier release has the rules in its local section.
        indent = "      " if "\n      pg_hba:\n" in text else "  "
        changes = {
            "/etc/tamada": str(generated),
            f"{state}/data": str(self.data_dir(host)),
            f"{state}/raft": str(self.store_dir(host)),
            f"{state}/pgpass": str(self.home(host) / "pgpass"),
            "\n  initdb: [": f"\n  initdb: [{wal}",
            "\n  basebackup: [": f"\n  basebackup: [{wal}",
            "\n  parameters:\n": "\n  parameters:\n    unix_socket_directories: ''\n",
            f"\n{indent}pg_hba:\n": f"\n{indent}pg_hba:\n{indent}  - host all all {self.app.address}/32 trust\n",
        }
        return _edited(text, changes)

    def _configuration(self, host: Host) -> dict[str, object]:
        configuration = super()._configuration(host)
        postgresql = configuration["postgresql"]
        assert isinstance(postgresql, dict)
        postgresql["data_dir"] = str(self.data_dir(host))
        postgresql["basebackup"] += self._wal_options(host)
        return configuration

    def client_file(self, name: str, sections: Mapping[str, object]) -> Path:
        return self.env.write(name, (self.env.network.directory / "n1.yml").read_text() + _as_yaml(sections))

    def _present_certificate(self, output: Path) -> None:
        """Only health checks and metrics can be read without one."""
        if self._tls is not None:
            host = output / self.members[0].host.name
            self._tls.load_cert_chain(host / "host.crt", host / "host.key")

    def get(self, member: Member, path: str) -> tuple[int, str]:
        return request(self.app, member.host.address, REST_PORT, path, tls=self._tls)

    def replicas(self, primary: Member) -> list[Member]:
        return [member for member in self.members if member is not primary]

    def wait_for_quorum(self) -> Member:
        """Waits until the cluster is healthy and all replicas are synchronous, and returns the primary."""
        primary = self.wait_until_healthy()
        wait_for("all replicas are synchronous", lambda: all(map(self.is_synchronous_standby, self.replicas(primary))))
        return primary

    def ctl_command(self, *words: str) -> Command:
        return [str(self.env.settings.tamada), "ctl", "-c", self.env.network.directory / "n1.yml", *words]

    def output(self, *words: str) -> str:
        """What a command prints, whatever its exit code."""
        return self.app.run(["sh", "-c", '"$@" 2>&1 || true', "tamadactl", *self.ctl_command(*words)])
