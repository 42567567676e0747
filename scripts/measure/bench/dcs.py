"""Starts etcd on a host."""

from collections.abc import Sequence

from .job import Environment
from .network import Host, Process, as_user
from .waiting import wait_for
from .web import request

ETCD_PORT = 2379


def _serve_etcd(env: Environment, host: Host, *options: str) -> Process:
    url = f"http://{host.address}:{ETCD_PORT}"
    addresses = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    command = ["etcd", f"--data-dir={host.name}-etcd", *addresses, *options]
    return host.spawn("etcd", as_user(env.settings.user, command))


def start_etcd_node(env: Environment, host: Host, nodes: Sequence[Host]) -> None:
    """Starts one node of a cluster, also again. It answers once a majority runs."""
    urls = {node: f"http://{node.address}:{ETCD_PORT + 1}" for node in nodes}
    own = [f"--name={host.name}", f"--listen-peer-urls={urls[host]}", f"--initial-advertise-peer-urls={urls[host]}"]
    _serve_etcd(env, host, *own, "--initial-cluster=" + ",".join(f"{node.name}={url}" for node, url in urls.items()))


def start_etcd(env: Environment, host: Host) -> None:
    _serve_etcd(env, host)
    wait_for("etcd is ready", lambda: request(host, host.address, ETCD_PORT, "/health")[0] == 200)
