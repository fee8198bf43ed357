"""Runs the load from which an instrumented `cached` records the profile for the packages.

The compiler optimizes code for size if this load never reaches it, so each common feature needs a
step here. A step ends after a number of actions, so a slow machine sends the same mix.
"""

import argparse
import math
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from socket import SHUT_RDWR

import mix
from cluster import Node, Setup, Shard
from connections import (
    Binary,
    Connection,
    Http,
    Resp,
    Resp3,
    TrainingError,
    TransientError,
    retry,
)


class Client:
    """Sends one pipeline at a time, and repeats it on a new connection after a transient error."""

    def __init__(self, connect: Callable[[], Connection], reconnect: Callable[[], Connection]):
        self.reconnect = reconnect
        self.connection = retry(connect)
        self.requests: list[bytes] = []

    def send(self) -> None:
        # `receive` notices a broken connection.
        with suppress(OSError):
            self.connection.socket.sendall(b"".join(self.requests))

    def receive(self) -> None:
        try:
            self.read_replies()
        except (TransientError, OSError):
            retry(self.repeat)

    def read_replies(self) -> None:
        for _ in self.requests:
            self.connection.read_reply()

    def repeat(self) -> None:
        self.connection.close()
        self.connection = self.reconnect()
        self.send()
        self.read_replies()


class Load:
    def __init__(self, setup: Setup, scale: float) -> None:
        self.setup = setup
        self.scale = scale
        self.login = setup.login
        self.rng = random.Random(1)

    def run(
        self,
        find_node: Callable[[], Node],
        weights: mix.Mix,
        count: int,
        *,
        clients: int = 40,
        pipeline: int = 1,
        is_bulk: bool = False,
        protocol: type[Connection] = Resp,
        at_cluster_port: bool = False,
    ) -> None:
        """Sends `count` actions. In a bulk load, all actions of a pipeline are of one kind."""

        def connect(node: Node) -> Connection:
            self.setup.check_nodes()
            return protocol(node.cluster_port if at_cluster_port else node.port, self.login)

        pipelines = math.ceil(count * self.scale / pipeline)
        node = find_node()
        pool = [
            Client(lambda: connect(node), lambda: connect(find_node()))
            for _ in range(min(clients, pipelines))
        ]
        actions = mix.actions(weights, self.rng, pipeline if is_bulk else 1)

        for _ in range(pipelines // len(pool)):
            # All requests are encoded first, so that they arrive together and form batches.
            for client in pool:
                commands = [command for _ in range(pipeline) for command in next(actions)]
                client.requests = [protocol.encode(command) for command in commands]
            for client in pool:
                client.send()
            for client in pool:
                client.receive()

        for client in pool:
            client.connection.close()


@contextmanager
def subscriber(node: Node, command: str) -> Iterator[None]:
    def subscribe() -> Connection:
        connection = Resp(node.port, None)
        connection.call(command.encode().split())
        return connection

    def discard_messages() -> None:
        with suppress(OSError):
            while connection.socket.recv(1 << 16):
                pass

    connection = retry(subscribe)
    reader = threading.Thread(target=discard_messages, daemon=True)
    reader.start()
    yield

    with suppress(OSError):
        connection.socket.shutdown(SHUT_RDWR)
    reader.join()
    connection.close()


def step(name: str) -> None:
    print(f"{time.strftime('%T')} Training: {name}", flush=True)


def train_one_shard(setup: Setup, scale: float) -> None:
    shard = Shard(setup)
    shard.prepare()
    load = Load(setup, scale)

    step("pipelines")
    load.run(shard.leader, mix.WRITES, 160_000, pipeline=24, is_bulk=True)
    load.run(shard.leader, mix.READS, 160_000, pipeline=24, is_bulk=True)
    load.run(shard.leader, mix.APPLICATION, 30_000, pipeline=8, protocol=Resp3)

    step("mixed pipelines")
    load.run(shard.leader, mix.READ_MOSTLY, 100_000, pipeline=16)
    load.run(shard.leader, mix.READ_MOSTLY, 40_000, clients=1, pipeline=200)
    load.run(shard.leader, mix.READS | mix.SCRIPTED, 20_000, clients=1, pipeline=200)
    load.run(shard.follower, mix.READ_MOSTLY, 20_000, clients=4, pipeline=200)

    step("single commands, scripts and transactions")
    load.run(shard.leader, mix.APPLICATION, 50_000, clients=64)
    load.run(shard.leader, mix.APPLICATION, 1500, clients=1)
    load.run(shard.leader, mix.SCRIPTED, 20_000)
    load.run(shard.leader, mix.TRANSACTIONS, 4000)
    load.run(shard.leader, mix.PAGES, 400, clients=4)

    step("commands that loop over whole values")
    load.run(shard.leader, mix.REPORTS, 1200, clients=4)

    step("forwarding at a follower")
    load.run(shard.follower, mix.APPLICATION, 12_000)
    load.run(shard.follower, mix.WRITES | mix.READS, 30_000, pipeline=12, is_bulk=True)

    step("the binary protocol and HTTP")
    load.run(shard.leader, mix.WRITES | mix.READS, 8000, protocol=Binary)
    load.run(shard.leader, mix.CACHE, 30_000, pipeline=12, is_bulk=True, protocol=Binary)
    load.run(shard.leader, mix.CACHE, 4000, protocol=Http)

    step("pub/sub and workers")
    with (
        subscriber(shard.leader(), "SUBSCRIBE news"),
        subscriber(shard.follower(), "PSUBSCRIBE room:*"),
    ):
        load.run(shard.leader, mix.MESSAGES, 10_000)
    shard.call("XGROUP CREATE orders workers $ MKSTREAM")
    load.run(shard.leader, mix.WORKERS, 4000)

    step("snapshots, restarts and I/O threads")
    shard.cachecli("backup", "backup")
    for node in shard.nodes:
        node.stop()
        load.run(shard.leader, mix.WRITES, 5000, pipeline=10)
        node.start(io_threads=2)
        shard.leader()
    shard.prepare()
    load.run(shard.leader, mix.APPLICATION, 15_000, clients=100)
    load.run(shard.leader, mix.WRITES | mix.READS, 40_000, pipeline=20, is_bulk=True)

    step("eviction")
    shard.call("FLUSHALL")
    shard.call("CONFIG SET maxmemory 3mb")
    for policy in ["allkeys-lfu", "allkeys-lru"]:
        shard.call(f"CONFIG SET maxmemory-policy {policy}")
        load.run(shard.leader, mix.FULL_CACHE, 30_000, pipeline=10, is_bulk=True)
        load.run(shard.follower, mix.FULL_CACHE, 8000, pipeline=10)


def train_tls_and_shards(setup: Setup, scale: float) -> None:
    step("TLS and a restricted user")
    setup.require_tls_and_password()
    assert setup.login
    first = Shard(setup)
    first.prepare()
    rules = "~*:* ~{* &* +@all -@admin"
    first.call(f"ACL SETUSER app on >{setup.login.password.decode()} {rules}")
    load = Load(setup, scale)
    load.login = replace(setup.login, user=b"app")
    load.run(first.leader, mix.APPLICATION, 10_000)
    load.run(first.leader, mix.WRITES | mix.READS, 40_000, pipeline=12, is_bulk=True)

    step("shards")
    second = Shard(setup, "--shard=second")
    first.cachecli("shards", "add", "--yes", second.leader().address)
    second.prepare()
    load.run(first.leader, mix.APPLICATION, 8000)
    load.run(second.leader, mix.WRITES | mix.READS, 20_000, pipeline=12, is_bulk=True)
    local = mix.IN_FIRST_SHARD
    load.run(first.leader, local, 4000, at_cluster_port=True)
    load.run(first.leader, local, 30_000, pipeline=12, is_bulk=True, at_cluster_port=True)


@contextmanager
def temporary_setup(programs: Path) -> Iterator[Setup]:
    with tempfile.TemporaryDirectory(prefix="raftcache-training.") as folder:
        setup = Setup(programs, Path(folder))
        try:
            yield setup
            for node in setup.nodes:
                node.stop()
        except (TrainingError, TransientError, OSError, subprocess.TimeoutExpired) as error:
            for log in sorted(setup.folder.glob("*.log")):
                for line in log.read_text(errors="replace").splitlines()[-10:]:
                    print(f"{log.stem} | {line}", file=sys.stderr)
            sys.exit(f"The training has failed: {error}")
        finally:
            for node in setup.nodes:
                if node.process:
                    node.process.kill()
                    node.process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the folder with cached and cachecli")
    parser.add_argument("--scale", type=float, default=1, help="a factor for all counts")
    arguments = parser.parse_args()
    if not 0 < arguments.scale < math.inf:
        parser.error(f"--scale {arguments.scale}: use a number above 0")

    for train in [train_one_shard, train_tls_and_shards]:
        with temporary_setup(arguments.programs.resolve()) as setup:
            train(setup, arguments.scale)
    step("done")


if __name__ == "__main__":
    main()
