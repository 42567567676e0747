"""An application host with the router and the PgBouncer that `tamada init client --pooler` configures."""

import re
from urllib.parse import urlencode

import psycopg

from .cluster import POSTGRES_PORT, SCOPE, Member
from .deployments import LOGIN
from .init_cluster import InitCluster
from .network import as_user
from .proxies import ROUTER_PORT, wait_for_port

LOCAL = "127.0.0.1"


class InitPooler:
    """Only the paths in the files change. Logins use TLS and SCRAM, on both sides of PgBouncer."""

    def __init__(self, cluster: InitCluster) -> None:
        env, settings = cluster.env, cluster.env.settings
        self._cluster = cluster
        self.host = host = env.network.add_host("pooler")
        output, named = env.network.directory / "init", f"{host.name}={host.address}"
        host.run(as_user(settings.user, [str(settings.tamada), "init", "client", output, named, "--pooler"]))
        files = output / host.name

        def adapted(name: str) -> str:
            return re.sub("/etc/tamada|/var/lib/tamada/router", str(files), (files / name).read_text())

        self._ini = adapted("pgbouncer.ini")
        router, ini = env.write("pooler.yml", adapted("router.yml")), env.write("pooler.ini", self._ini)
        host.spawn("router", as_user(settings.user, [str(settings.tamada), "router", router]))
        host.spawn("pgbouncer", as_user(settings.user, [str(settings.new_pgbouncer), ini]))
        wait_for_port(host, POSTGRES_PORT)
        cluster.sql(cluster.wait_for_primary(), "create user {user} password '{password}'".format(**LOGIN))
        cluster.app.run(cluster.ctl_command("pooler", "add", SCOPE, named))
        options = LOGIN | {"sslmode": "verify-full", "sslrootcert": str(files / "ca.crt")}
        self.login = " ".join(f"{name}={value}" for name, value in options.items())
        self.url = f"postgresql://localhost:{POSTGRES_PORT}/postgres?{urlencode(options, safe='/')}"
        user, password = re.findall(r'"(\w+_console)" "(\w+)"', adapted("pgbouncer.users"))[0]
        with host.entered():
            self.console = psycopg.connect(host=LOCAL, dbname="pgbouncer", user=user, password=password)
        self.console.autocommit, self.console.prepare_threshold = True, None

    def send_to(self, member: Member | None) -> None:
        """Makes PgBouncer connect directly to a member, or else to the router."""
        router = f"host={LOCAL} port={ROUTER_PORT}"
        target = f"host={member.host.address} port={POSTGRES_PORT}" if member else router
        self._cluster.env.write("pooler.ini", self._ini.replace(router, target))
        self.console.execute("RELOAD")

    def remove(self) -> None:
        self.console.close()
        self._cluster.app.run(self._cluster.ctl_command("pooler", "remove", SCOPE, self.host.name))
        self.host.kill_processes()
