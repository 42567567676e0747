"""Starts one server of each DCS on a host, and gives the members their section for it."""

import json
import sys
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path

from .job import Environment
from .model import BenchError
from .network import Command, Host, Process, as_user
from .waiting import wait_for
from .web import request

ETCD_PORT = 2379
CONSUL_PORT = 8500
ZOOKEEPER_PORT = 2181
EXHIBITOR_PORT = 8181
RAFT_PORT = 2222
JARS = [Path("/usr/share/java") / name for name in ("zookeeper.jar", "netty-codec.jar", "slf4j-simple.jar")]


class Dcs(StrEnum):
    """The name of the section in a member's configuration."""

    ETCD3 = "etcd3"
    ETCD2 = "etcd"
    CONSUL = "consul"
    ZOOKEEPER = "zookeeper"
    EXHIBITOR = "exhibitor"
    KUBERNETES = "kubernetes"
    # Only Tamada is measured on it. Patroni's section of that name is another store, and deprecated.
    EMBEDDED = "raft"


def section(dcs: Dcs, server: Host, members: Sequence[Host], own: Host | None) -> dict[str, object]:
    match dcs:
        case Dcs.ETCD3 | Dcs.ETCD2:
            return {"hosts": f"{server.address}:{ETCD_PORT}"}
        case Dcs.CONSUL:
            return {"host": f"{server.address}:{CONSUL_PORT}"}
        case Dcs.ZOOKEEPER:
            return {"hosts": [f"{server.address}:{ZOOKEEPER_PORT}"]}
        case Dcs.EXHIBITOR:
            return {"hosts": [server.address], "port": EXHIBITOR_PORT}
        case Dcs.KUBERNETES:
            return {"namespace": "default", "labels": {"application": "bench"}, "context": "bench"}
        case Dcs.EMBEDDED:
            partners = [f"{host.address}:{RAFT_PORT}" for host in members if host is not own]
            voter = {"self_addr": f"{own.address}:{RAFT_PORT}", "data_dir": f"{own.name}-store"} if own else {}
            return {"partner_addrs": partners, "password": "only for the benchmark", **voter}


def start(dcs: Dcs, env: Environment, host: Host, scope: str, members: Sequence[Host]) -> None:
    match dcs:
        case Dcs.ETCD3:
            start_etcd(env, host)
        case Dcs.ETCD2:
            start_etcd(env, host, "--enable-v2")
        case Dcs.CONSUL:
            _start_consul(env, host)
        case Dcs.ZOOKEEPER:
            _start_zookeeper(env, host)
        case Dcs.EXHIBITOR:
            _start_zookeeper(env, host)
            _start_exhibitor_stand_in(env, host)
        case Dcs.KUBERNETES:
            start_etcd(env, host)
            _start_kubernetes(env, host, scope, members)
        case Dcs.EMBEDDED:
            pass


def _serve(env: Environment, host: Host, name: str, command: Command) -> Process:
    return host.spawn(name, as_user(env.settings.user, command))


def _serve_etcd(env: Environment, host: Host, *options: str) -> Process:
    url = f"http://{host.address}:{ETCD_PORT}"
    addresses = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    return _serve(env, host, "etcd", ["etcd", f"--data-dir={host.name}-etcd", *addresses, *options])


def start_etcd_node(env: Environment, host: Host, nodes: Sequence[Host]) -> None:
    """Starts one node of a cluster, also again. It answers once a majority runs."""
    urls = {node: f"http://{node.address}:{ETCD_PORT + 1}" for node in nodes}
    own = [f"--name={host.name}", f"--listen-peer-urls={urls[host]}", f"--initial-advertise-peer-urls={urls[host]}"]
    _serve_etcd(env, host, *own, "--initial-cluster=" + ",".join(f"{node.name}={url}" for node, url in urls.items()))


def start_etcd(env: Environment, host: Host, *options: str) -> Process:
    etcd = _serve_etcd(env, host, *options)
    wait_for("etcd is ready", lambda: request(host, host.address, ETCD_PORT, "/health")[0] == 200)
    return etcd


def _start_consul(env: Environment, host: Host) -> None:
    configuration = {
        "server": True,
        "bootstrap_expect": 1,
        "node_name": host.name,
        "data_dir": "consul",
        "bind_addr": host.address,
        "client_addr": host.address,
        "disable_update_check": True,
        "session_ttl_min": "1s",
        "performance": {"raft_multiplier": 1},
    }
    file = env.write_yaml("consul.json", configuration)
    _serve(env, host, "consul", [str(env.settings.consul), "agent", f"-config-file={file}"])
    # A session needs the node, which Consul registers after its election.
    wait_for("Consul is ready", lambda: host.name in request(host, host.address, CONSUL_PORT, "/v1/catalog/nodes")[1])


def _start_zookeeper(env: Environment, host: Host) -> None:
    settings = f"dataDir=zookeeper clientPort={ZOOKEEPER_PORT} tickTime=500 maxSessionTimeout=120000"
    file = env.write("zoo.cfg", "\n".join([*settings.split(), "admin.enableServer=false", ""]))
    java = ["java", "-Xmx128m", "-XX:TieredStopAtLevel=1", "-cp", ":".join(map(str, JARS))]
    _serve(env, host, "zookeeper", [*java, "org.apache.zookeeper.server.ZooKeeperServerMain", file])
    wait_for("ZooKeeper listens", lambda: host.run(["ss", "-Hltn", f"sport = :{ZOOKEEPER_PORT}"]))


def _start_exhibitor_stand_in(env: Environment, host: Host) -> None:
    directory = env.network.directory / "www"
    (directory / "exhibitor/v1/cluster").mkdir(parents=True)
    env.write("www/exhibitor/v1/cluster/list", json.dumps({"servers": [host.address], "port": ZOOKEEPER_PORT}))
    host.spawn("exhibitor", [sys.executable, "-m", "http.server", "--directory", directory, str(EXHIBITOR_PORT)])
    wait_for("the stand-in is ready", lambda: request(host, host.address, EXHIBITOR_PORT, "/")[0] == 200)


def _start_kubernetes(env: Environment, host: Host, scope: str, members: Sequence[Host]) -> None:
    """An API server with a Pod object for each member. The members find their kubeconfig in their home."""
    directory, programs = env.network.directory, Path(str(env.settings.kubernetes))
    env.write("sa.key", host.run(["openssl", "genrsa", "2048"]))
    env.write("tokens.csv", "bench,bench,1,system:masters\n")
    options = f"""
        --etcd-servers=http://{host.address}:{ETCD_PORT} --cert-dir=certs --token-auth-file=tokens.csv
        --bind-address={host.address} --advertise-address={host.address} --endpoint-reconciler-type=none
        --authorization-mode=RBAC --disable-admission-plugins=ServiceAccount --service-cluster-ip-range=10.96.0.0/24
        --service-account-key-file=sa.key --service-account-signing-key-file=sa.key --service-account-issuer=bench
    """
    _serve(env, host, "kube-apiserver", [programs / "kube-apiserver", *options.split()])
    server = {"server": f"https://{host.address}:6443", "certificate-authority": str(directory / "certs/apiserver.crt")}
    kubeconfig = {
        "current-context": "bench",
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        "clusters": [{"name": "bench", "cluster": server}],
        "users": [{"name": "bench", "user": {"token": "bench"}}],
    }
    (directory / ".kube").mkdir()
    file = env.write_yaml(".kube/config", kubeconfig)
    kubectl: Command = [programs / "kubectl", f"--kubeconfig={file}", f"--cache-dir={directory}/.kube/cache"]

    def is_ready() -> bool:
        try:
            return bool(host.run([*kubectl, "get", "namespace", "default"]))
        except BenchError:
            return False

    wait_for("the API server is ready", is_ready, interval=1)
    for member in members:
        host.run([*kubectl, "run", member.name, "--image=none", f"--labels=application=bench,cluster-name={scope}"])
