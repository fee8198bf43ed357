"""Starts and stops the nodes of the training, on loopback."""

import os
import random
import secrets
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from connections import (
    HOST,
    PATIENCE_S,
    Login,
    Resp,
    TrainingError,
    TransientError,
    retry,
)
from mix import SCRIPTS, Command


def free_ports() -> Iterator[int]:
    """Yields ports below the ephemeral range, so that no client takes one during a restart."""
    for port in range(random.randrange(10_000, 30_000), 32_000):
        try:
            socket.create_server((HOST, port)).close()
        except OSError:
            continue
        yield port


PORTS = free_ports()


class Setup:
    """What the shards of a cluster share: the binaries, a directory and the credentials."""

    def __init__(self, programs: Path, folder: Path) -> None:
        self.programs = programs
        self.folder = folder
        self.nodes: list[Node] = []
        self.login: Login | None = None
        # The caller's settings could lead to a real cluster.
        self.variables = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("CACHED_", "CACHECLI_"))
        }

    def require_tls_and_password(self) -> None:
        self.cachecli("cert", "node")
        password = secrets.token_hex(16)
        tls = ssl.create_default_context(cafile=self.folder / "certs/ca.crt")
        self.login = Login(tls, b"default", password.encode())
        self.variables |= {
            "CACHED_PASSWORD": password,
            "CACHED_TLS_CERT": "certs/node.crt",
            "CACHED_TLS_KEY": "certs/node.key",
            "CACHED_TLS_CA": "certs/ca.crt",
            "CACHED_PEER_TLS": "only",
            "CACHECLI_PASSWORD": password,
            "CACHECLI_TLS_CA": "certs/ca.crt",
        }

    def cachecli(self, *arguments: str) -> str:
        self.check_nodes()
        result = subprocess.run(
            [self.programs / "cachecli", *arguments],
            cwd=self.folder,
            # Only the nodes contribute to the profile.
            env=self.variables | {"LLVM_PROFILE_FILE": "cachecli.profraw"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=5 * PATIENCE_S,
            check=False,
        )
        if result.returncode != 0:
            raise TransientError(f"cachecli {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return result.stdout

    def check_nodes(self) -> None:
        for node in self.nodes:
            if node.process and node.process.poll() is not None:
                raise TrainingError(f"{node.name} has exited with code {node.process.returncode}")


class Node:
    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.name = f"node{len(setup.nodes) + 1}"
        self.log = setup.folder / f"{self.name}.log"
        self.port = next(PORTS)
        self.cluster_port = next(PORTS)
        self.address = f"{HOST}:{self.port}"
        self.flags = [
            f"--id={self.name}",
            f"--data-dir={self.name}",
            f"--listen={self.address}",
            f"--listen-cluster={HOST}:{self.cluster_port}",
            f"--peer-listen={HOST}:{next(PORTS)}",
            "--request-timeout-ms=20000",
            "--segment-bytes=4mb",
            "--snapshot-log-bytes=8mb",
        ]
        self.process: subprocess.Popen[bytes] | None = None
        setup.nodes.append(self)

    def start(self, io_threads: int) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [self.setup.programs / "cached", *self.flags, f"--io-threads={io_threads}"],
                cwd=self.setup.folder,
                # With this, no node survives a training that is killed.
                env=self.setup.variables | {"CACHED_EXIT_WITH_STDIN": "1"},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            )

    def stop(self) -> None:
        """Stops the node gracefully, because it writes its profile when it exits."""
        assert self.process
        self.process.terminate()
        if code := self.process.wait(PATIENCE_S):
            raise TrainingError(f"{self.name} has exited with code {code}")
        self.process = None

    def call(self, command: Command) -> None:
        def attempt() -> None:
            self.setup.check_nodes()
            with closing(Resp(self.port, self.setup.login)) as connection:
                connection.call(command)

        retry(attempt)


class Shard:
    """Three running nodes."""

    def __init__(self, setup: Setup, *flags: str) -> None:
        self.setup = setup
        self.nodes = [Node(setup) for _ in range(3)]
        self.addresses = ",".join(node.address for node in self.nodes)
        for node in self.nodes:
            node.flags += [f"--join={self.addresses}", *flags]
            node.start(io_threads=1)
        self.leader()

    def prepare(self) -> None:
        """Makes elections rare on a busy machine, and loads the scripts."""
        self.call("CONFIG SET election-timeout-ms 2000")
        for node in self.nodes:
            for source in SCRIPTS:
                node.call([b"SCRIPT", b"LOAD", source])

    def call(self, command: str) -> None:
        self.nodes[0].call(command.encode().split())

    def cachecli(self, *arguments: str) -> str:
        return retry(lambda: self.setup.cachecli("--addr", self.addresses, *arguments))

    def leader(self) -> Node:
        """Waits until one node leads and all other running nodes follow, and returns the leader."""

        def attempt() -> Node:
            status = self.cachecli("status", "--output", "raw")
            rows = [line.split("\t") for line in status.splitlines()]
            roles = {row[0]: row[3] for row in rows if len(row) > 3}
            running = [node for node in self.nodes if node.process]
            match [node for node in running if roles.get(node.name) != "follower"]:
                case [node] if roles.get(node.name) == "leader":
                    return node
            raise TransientError(f"the nodes are not ready: {roles}")

        return retry(attempt)

    def follower(self) -> Node:
        leader = self.leader()
        return next(node for node in self.nodes if node.process and node is not leader)
