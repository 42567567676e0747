"""Starts the programs that stand between a client and PostgreSQL: Tamada's router, HAProxy and PgBouncer."""

import csv
import socket
from collections.abc import Collection
from dataclasses import dataclass

from .cluster import POSTGRES_PORT, REST_PORT, Cluster, Member
from .network import Host, Process, as_user
from .waiting import wait_for
from .web import request

ROUTER_PORT = 5000
HAPROXY_PORT = 5010
HAPROXY_STATS_PORT = 7000
HAPROXY_CHECK_SECONDS = 3
PGBOUNCER_PORT = 6432


@dataclass(frozen=True)
class Proxy:
    host: Host
    port: int
    process: Process


def wait_for_port(host: Host, port: int) -> None:
    def listens() -> bool:
        with host.entered(), socket.socket() as probe:
            return probe.connect_ex((host.address, port)) == 0

    wait_for(f"{host.name} listens on port {port}", listens, timeout=30)


def _start(cluster: Cluster, host: Host, port: int, name: str, command: list[str]) -> Proxy:
    process = host.spawn(name, as_user(cluster.env.settings.user, command))
    wait_for_port(host, port)
    return Proxy(host, port, process)


def router_section() -> dict[str, object]:
    return {"router": {"read_write": f"0.0.0.0:{ROUTER_PORT}"}}


def start_router(cluster: Cluster, host: Host) -> Proxy:
    file = cluster.client_file("router.yml", router_section())
    return _start(cluster, host, ROUTER_PORT, "router", [str(cluster.env.settings.tamada), "router", str(file)])


def start_haproxy(cluster: Cluster, host: Host, role: str = "primary") -> Proxy:
    """The check intervals and the timeouts are those of the sample that comes with Patroni."""
    servers = "\n".join(f"  server {m.host.name} {m.host.address}:{POSTGRES_PORT}" for m in cluster.members)
    text = f"""
global
  maxconn 110
defaults
  timeout check 5s
  timeout connect 4s
  timeout client 30m
  timeout server 30m
  retries 2
frontend status
  mode http
  bind :{HAPROXY_STATS_PORT}
  stats uri /status
listen {role}
  mode tcp
  bind :{HAPROXY_PORT}
  option httpchk GET /{role}
  default-server check port {REST_PORT} inter {HAPROXY_CHECK_SECONDS}s rise 2 fall 3 on-marked-down shutdown-sessions
{servers}
"""
    proxy = _start(
        cluster, host, HAPROXY_PORT, "haproxy", ["haproxy", "-f", str(cluster.env.write("haproxy.cfg", text))]
    )
    primary = cluster.wait_for_primary()
    wait_for_haproxy(host, [member for member in cluster.members if (member is primary) == (role == "primary")])
    return proxy


def wait_for_haproxy(host: Host, up: Collection[Member]) -> None:
    """Waits until HAProxy's checks have settled: these servers are up, and the others are down."""

    def settled() -> bool:
        rows = csv.DictReader(request(host, host.address, HAPROXY_STATS_PORT, "/status;csv")[1].splitlines())
        states = {row["svname"]: row["status"] for row in rows if row["svname"] not in ("FRONTEND", "BACKEND")}
        return {name: state for name, state in states.items() if state != "DOWN"} == {m.host.name: "UP" for m in up}

    wait_for("HAProxy's checks have settled", settled)


def pgbouncer_section(host: Host) -> dict[str, object]:
    return {"pgbouncer": {"consoles": [f"host={host.address} port={PGBOUNCER_PORT} user=postgres password=bench"]}}


def start_pgbouncer(cluster: Cluster, host: Host, address: str, port: int, program: str = "pgbouncer") -> Proxy:
    users = cluster.env.write("pgbouncer.users", '"postgres" "bench"\n')
    # After a failed login PgBouncer waits for 15 s by default, which would hide the time of the switchover.
    text = f"""
[databases]
postgres = host={address} port={port}
[pgbouncer]
listen_addr = {host.address}
listen_port = {PGBOUNCER_PORT}
unix_socket_dir =
auth_type = trust
auth_file = {users}
admin_users = postgres
pool_mode = transaction
server_login_retry = 1
"""
    return _start(cluster, host, PGBOUNCER_PORT, "pgbouncer", [program, str(cluster.env.write("pgbouncer.ini", text))])
