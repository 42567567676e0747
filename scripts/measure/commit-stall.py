#!/usr/bin/env python3
"""Measures the commit stall when the synchronous standby is killed with -9 and another standby is available.

  commit-stall.py --bench ha_bench.py --agent 'tamada run {config}' --name tamada [--sync on|quorum] [--dcs etcd3|raft] [--runs N]

Starts the benchmark's cluster of three (docs/performance.md), lets one client write a row every few milliseconds, kills
agent and PostgreSQL of the synchronous standby, and prints the longest time between two acknowledged rows. Its other
options are the benchmark's.
"""
import json
import shutil
import statistics
import tempfile
import time

from common import read_options, wait_for


def run(bench, options):
    base = tempfile.mkdtemp(prefix='commit_stall_')
    cluster = bench.Cluster(options, base)
    path = '/quorum' if options.sync == 'quorum' else '/sync'

    def synchronous():
        return [i for i in range(bench.N) if bench.http(cluster.rest(i) + path, timeout=1)[0] == 200]

    try:
        cluster.start()
        leader = cluster.wait_leader(10)
        with bench.psycopg.connect(f'host=127.0.0.1 port={cluster.pgport(leader)} user=postgres dbname=postgres',
                                   autocommit=True) as client:
            client.execute('create table probe(n bigint primary key)')
        standbys = wait_for('a synchronous standby', synchronous)
        writer = bench.Writer(cluster)
        writer.start()
        time.sleep(3)
        before = bench.longest_gap(writer.acks, writer.acks[0][0])
        killed_at = time.monotonic()
        cluster.kill_node(standbys[0])
        time.sleep(5)
        writer.stop_flag = True
        writer.join(10)
        return {'killed': f'n{standbys[0]}', 'leader': f'n{leader}', 'before_ms': round(before * 1000),
                'stall_ms': round(bench.longest_gap(writer.acks, killed_at) * 1000)}
    finally:
        cluster.stop()
        shutil.rmtree(base, ignore_errors=True)


def main():
    bench, options = read_options(__doc__, sync='on', runs='5')
    stalls = []
    for _ in range(int(options.runs)):
        result = run(bench, options)
        print(options.name, json.dumps(result), flush=True)
        stalls.append(result['stall_ms'])
    print(f'{options.name} sync={options.sync} dcs={options.dcs}: stall ms median {statistics.median(stalls)} '
          f'min {min(stalls)} max {max(stalls)} runs {len(stalls)}')


if __name__ == '__main__':
    main()
