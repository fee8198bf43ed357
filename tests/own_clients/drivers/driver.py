"""Lets scenarios.rs use the Python client. That file describes the arguments and the lines."""

import sys
from concurrent.futures import ThreadPoolExecutor

import raftcache

mode, timeout_ms, *addresses = sys.argv[1:]
cache = raftcache.Client(addresses, session=mode == "session", timeout_s=int(timeout_ms) / 1000)


def increment(key):
    try:
        return str(cache.call(raftcache.command("INCR", key)))
    except raftcache.OutcomeUnknown:
        return "unknown"
    except raftcache.Error:
        return "failed"


with ThreadPoolExecutor(8) as threads:
    for line in sys.stdin:
        print(*threads.map(increment, line.split()), flush=True)
