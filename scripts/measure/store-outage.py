#!/usr/bin/env python3
"""Measures writes during a DCS outage, with failsafe mode on and off.

  store-outage.py --bench ha_bench.py --agent 'tamada run {config}' [--seconds 600] [--failsafe on|off] [--ttl 5 …]

Starts the benchmark's cluster of three (docs/performance.md) with an etcd, lets one client write to the primary every few
milliseconds, freezes etcd (SIGSTOP) for --seconds, and prints how many writes failed, when the primary stopped taking them,
and how long after the outage it accepted them again.
"""
import json
import os
import shutil
import signal
import tempfile
import threading
import time

from common import read_options


class Writer(threading.Thread):
    """Writes to whoever is primary, and counts what fails; it connects anew as often as it takes."""

    def __init__(self, bench, cluster):
        super().__init__(daemon=True)
        self.bench, self.stop_flag, self.acks, self.failures = bench, False, [], []
        ports = ','.join(str(cluster.pgport(member)) for member in range(3))
        self.where = f'host=127.0.0.1,127.0.0.1,127.0.0.1 port={ports} target_session_attrs=read-write'

    def run(self):
        client, number = None, 0
        while not self.stop_flag:
            try:
                if client is None:
                    client = self.bench.psycopg.connect(f'{self.where} user=postgres dbname=postgres', connect_timeout=2,
                                                        autocommit=True)
                number += 1
                client.execute('insert into probe values (%s)', (number,))
                self.acks.append(time.monotonic())
                time.sleep(0.01)
            except self.bench.psycopg.Error:
                self.failures.append(time.monotonic())
                client = client if client is not None and not client.closed else None
                time.sleep(0.05)


def run(bench, options, seconds):
    base = tempfile.mkdtemp(prefix='store_outage_')
    options.extra_yaml = f'{base}/extra.yml'
    with open(options.extra_yaml, 'w') as file:
        bench.yaml.safe_dump({'bootstrap': {'dcs': {'failsafe_mode': options.failsafe == 'on'}}}, file)
    cluster = bench.Cluster(options, base)
    try:
        cluster.start()
        leader = cluster.wait_leader(10)
        with bench.psycopg.connect(f'host=127.0.0.1 port={cluster.pgport(leader)} user=postgres dbname=postgres',
                                   autocommit=True) as client:
            client.execute('create table probe(n bigint)')
        writer = Writer(bench, cluster)
        writer.start()
        time.sleep(options.ttl)
        away_at = time.monotonic()
        cluster.etcd.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        cluster.etcd.send_signal(signal.SIGCONT)
        back_at = time.monotonic()
        time.sleep(options.ttl + 20)
        writer.stop_flag = True
        writer.join(10)
        during = [at for at in writer.acks if away_at <= at < back_at]
        after = [at for at in writer.acks if at >= back_at]
        return {'failsafe': options.failsafe, 'away_s': seconds, 'written': len(writer.acks), 'failed': len(writer.failures),
                'last_write_after_s': round(during[-1] - away_at, 2), 'writes_after_return_s': round(after[0] - back_at, 2) if after else None}
    finally:
        os.kill(cluster.etcd.pid, signal.SIGCONT)
        cluster.stop()
        shutil.rmtree(base, ignore_errors=True)


def main():
    bench, options = read_options(__doc__, seconds='600', failsafe='on', ttl='5', **{'loop-wait': '1', 'retry-timeout': '2'})
    print(options.name, json.dumps(run(bench, options, float(options.seconds))), flush=True)


if __name__ == '__main__':
    main()
