"""What the measuring scripts share: the benchmark's cluster, and their options."""
import importlib.util
import os
import sys
import time

DEFAULTS = {'agent': None, 'name': 'tamada', 'dcs': 'etcd3', 'sync': 'off', 'runs': '1', 'ttl': '30', 'loop-wait': '10',
            'retry-timeout': '10', 'extra-yaml': None}


def load(path):
    spec = importlib.util.spec_from_file_location('ha_bench', path)
    bench = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(bench)
    return bench


def wait_for(what, look, seconds=60):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        found = look()
        if found:
            return found
        time.sleep(0.05)
    raise SystemExit(f'timed out after {seconds} s waiting for: {what}')


def read_options(usage, **defaults):
    """The benchmark, and its options with what the script adds to them."""
    parsed = DEFAULTS | {'bench': None} | defaults
    words = iter(sys.argv[1:])
    for word in words:
        if not word.startswith('--') or word[2:] not in parsed:
            raise SystemExit(f'unknown option {word}\n\n{usage}')
        parsed[word[2:]] = next(words, None)
    if not parsed['agent'] or not parsed['bench'] or not os.path.exists(parsed['bench']):
        raise SystemExit(usage)
    options = type('Options', (), {key.replace('-', '_'): value for key, value in parsed.items()})
    for key in ('ttl', 'loop_wait', 'retry_timeout'):
        text = getattr(options, key)
        setattr(options, key, int(text) if text.isdigit() else float(text))
    return load(parsed['bench']), options
