"""Hosts with their own /etc/tamada and state, on which the manual's commands run as printed.

This module mounts over the system's directories, and so runs only inside a job's own mount namespace.
"""

import re
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

from .model import BenchError
from .network import INIT, PATH, Command, Host, Process, as_user, run

UNITS = Path(__file__).parents[3] / "packaging/systemd"
SERVER_STATE = "/var/lib/postgresql"
# What each host has for itself. Debian's clusters in /etc/postgresql would claim the port.
PRIVATE = ("/etc/postgresql", "/etc/systemd/system", "/etc/tamada", "/run", "/tmp", "/var/lib/tamada", SERVER_STATE)
# Stands in for systemd, which the hosts do not have: notes the units that are enabled.
ENABLED = "/run/systemd/system/enabled"
SYSTEMCTL = f"""#!/bin/sh
case " $* " in *" enable "*) printf '%s\\n' "$@" | grep ^tamada >>{ENABLED} ;; esac
"""


def install_package(tamada: Path, pgbouncer: Path | None) -> None:
    """Does for all hosts what the packages would do. The changes are in memory, and end with the job."""
    for directory in ("/etc", "/usr/bin", "/usr/sbin", "/var/lib"):
        upper, work = (tempfile.mkdtemp(dir="/dev/shm") for _ in range(2))
        Path(upper).chmod(0o755)
        options = f"lowerdir={directory},upperdir={upper},workdir={work}"
        run(["mount", "-t", "overlay", "-o", options, "overlay", directory])
    programs = {"/usr/bin/tamada": tamada, "/usr/bin/tamadactl": tamada, "/usr/sbin/pgbouncer": pgbouncer}
    for name, program in programs.items():
        if program:
            Path(name).unlink(missing_ok=True)
            Path(name).symlink_to(program)
    systemctl = Path("/usr/bin/systemctl")
    systemctl.unlink(missing_ok=True)
    systemctl.write_text(SYSTEMCTL)
    systemctl.chmod(0o755)
    for directory in PRIVATE:
        Path(directory).mkdir(parents=True, exist_ok=True)
    Path("/etc/hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")
    run(["sh", "-c", "id tamada || useradd --system --user-group --no-log-init tamada"])


class Machine:
    def __init__(self, host: Host, directory: Path, disk: Path | None = None) -> None:
        """Commands run in `directory`. `disk` becomes /var/lib/postgresql."""
        self.host = host
        self._root = directory / host.name
        sources = {name: self.path(name) for name in PRIVATE} | ({SERVER_STATE: disk} if disk else {})
        for source in sources.values():
            source.mkdir(parents=True, exist_ok=True)
        shutil.chown(sources[SERVER_STATE], "postgres")
        self.boot()
        steps = [["mount", "-n", "--bind", str(source), name] for name, source in sources.items()]
        own_memory = ["mount", "-n", "-t", "tmpfs", "tmpfs", "/dev/shm"]
        script = " && ".join(map(shlex.join, [*steps, own_memory, ["cd", str(directory)]]))
        self._enter = ["unshare", "--mount", "sh", "-c", f'{script} && exec "$@"', host.name]

    def boot(self) -> None:
        """Removes the sockets and lock files that a loss of power does not leave."""
        for name in ("/run", "/tmp"):
            shutil.rmtree(self.path(name))
            self.path(name).mkdir()
        self.path("/tmp").chmod(0o1777)
        self._create("/run/postgresql", "postgres")
        self.path(ENABLED).parent.mkdir(parents=True)

    def path(self, name: str) -> Path:
        """Where the benchmark finds a file in one of the host's own directories."""
        return self._root / name.lstrip("/")

    def _create(self, directory: str, user: str) -> None:
        self.path(directory).mkdir(parents=True, exist_ok=True)
        shutil.chown(self.path(directory), user)

    def run(self, command: Command) -> str:
        """Runs a command as root, and logs it with its output."""
        with self.host.log_file("commands").open("a") as log:
            print("#", *command, file=log)
            try:
                output = self.host.run([*self._enter, *command])
            except BenchError as error:
                print(error, file=log)
                reason = " ".join(str(error).split())
                raise BenchError(f"`{shlex.join(map(str, command))}` failed on {self.host.name}: {reason}") from None
            print(output, file=log)
        return output

    def install(self, directory: str) -> list[str]:
        """Returns the units that the installation has enabled, for the caller to start."""
        self.run(["tamada", "init", "install", "--start", directory])
        return self.path(ENABLED).read_text().split()

    def start(self, unit: str, log: str) -> Process:
        """Runs a packaged unit's command as systemd would: as its user, and with its directories and capabilities."""
        files = [UNITS / f"{unit}.service", *self.path(f"/etc/systemd/system/{unit}.service.d").glob("*.conf")]
        keys = dict(re.findall(r"^(\w+)=(.*)", "\n".join(file.read_text() for file in files), re.MULTILINE))
        for key, parent in {"RuntimeDirectory": "/run", "StateDirectory": "/var/lib"}.items():
            for name in keys.get(key, "").split():
                self._create(f"{parent}/{name}", keys["User"])
        command = shlex.split(keys["ExecStart"])
        return self.spawn(log, as_user(keys["User"], command, manages_addresses="AmbientCapabilities" in keys))

    def spawn(self, log: str, command: Command) -> Process:
        # An agent recognizes processes by their directories, which have the same names on all hosts.
        own_processes = ["unshare", "--pid", "--ipc", "--fork", "--mount-proc", *INIT]
        return self.host.spawn(log, [*own_processes, *self._enter, *command])

    def quick_entry(self) -> Command:
        """A prefix that gives a command this host's directories within milliseconds. It is valid until `boot`."""
        holds = [*self._enter, "sh", "-c", "echo; exec sleep infinity"]
        holder = subprocess.Popen(holds, env={"PATH": PATH}, stdout=subprocess.PIPE)
        assert holder.stdout
        holder.stdout.readline()
        return ["nsenter", f"--target={holder.pid}", "--mount"]
