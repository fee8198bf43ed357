"""Lets drivers.rs use the Python client. That file describes the arguments and the lines."""

import sys
from concurrent.futures import ThreadPoolExecutor

import raftcache

mode, timeout_ms, *addresses = sys.argv[1:]
cache = raftcache.Client(addresses, session=mode == "session", timeout_s=int(timeout_ms) / 1000)


def request_for(command: str) -> raftcache.Request:
    if command == "clear":
        return raftcache.clear(0)

    name, *arguments = command.split(",")
    if name == "pairs":
        return raftcache.mset((key, "1") for key in arguments)
    if name == "batch":
        return raftcache.batch([raftcache.set(key, "1") for key in arguments], [("absent", 0)])
    return raftcache.command(name, *arguments)


def describe(outcome: object) -> str:
    if isinstance(outcome, raftcache.OutcomeUnknown):
        return "unknown"
    if isinstance(outcome, raftcache.Error):
        return "failed"
    if outcome is None:
        return "nil"
    if isinstance(outcome, list):
        return str(len(outcome))
    return outcome.decode() if isinstance(outcome, bytes) else str(outcome)


def increment(key: str) -> object:
    return cache.pipeline([request_for(f"INCR,{key}")])[0]


with ThreadPoolExecutor(8) as threads:
    for line in sys.stdin:
        verb, *rest = line.split()
        if verb == "increment":
            outcomes = list(threads.map(increment, rest))
        elif verb == "pipeline":
            outcomes = cache.pipeline(map(request_for, rest))
        else:
            cache.close()
            outcomes = [None]
        print(*map(describe, outcomes), flush=True)
