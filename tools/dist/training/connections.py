"""Minimal clients for the training. They send pipelines, and check the replies only for errors."""

import socket
import ssl
import struct
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from mix import Command

HOST = "127.0.0.1"
# The longest time that a step may take. Only a starved machine comes near it.
PATIENCE_S = 180

T = TypeVar("T")


class TrainingError(Exception):
    """The training can't continue."""


class TransientError(Exception):
    """A request has failed because of an election, a restart or an overload."""


def retry(attempt: Callable[[], T]) -> T:
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return attempt()
        except (TransientError, OSError) as error:
            if time.monotonic() > deadline:
                raise TrainingError(f"no success within {PATIENCE_S} s: {error}") from error
            time.sleep(0.1)


@dataclass
class Login:
    """The credentials for a cluster with TLS and authentication."""

    tls: ssl.SSLContext
    user: bytes
    password: bytes


class Connection(ABC):
    def __init__(self, port: int, login: Login | None) -> None:
        self.socket = socket.create_connection((HOST, port), PATIENCE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if login:
            self.socket = login.tls.wrap_socket(self.socket, server_hostname=HOST)
        self.input = self.socket.makefile("rb")
        if login:
            self.call([b"AUTH", login.user, login.password])

    @staticmethod
    @abstractmethod
    def encode(command: Command) -> bytes: ...

    @abstractmethod
    def read_reply(self) -> None: ...

    def call(self, command: Command) -> None:
        self.socket.sendall(self.encode(command))
        self.read_reply()

    def read(self, length: int) -> bytes:
        data = self.input.read(length)
        if len(data) < length:
            raise TransientError("the node has closed the connection")
        return data

    def read_line(self) -> bytes:
        line = self.input.readline()
        if not line.endswith(b"\n"):
            raise TransientError("the node has closed the connection")
        return line

    def close(self) -> None:
        self.input.close()
        self.socket.close()


class Resp(Connection):
    TRANSIENT = ("BUSY", "CLUSTERDOWN", "LOADING", "MISCONF", "MOVED", "TRYAGAIN", "UNKNOWN")

    @staticmethod
    def encode(command: Command) -> bytes:
        arguments = [b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in command]
        return b"*%d\r\n%b" % (len(command), b"".join(arguments))

    def read_reply(self) -> None:
        line = self.read_line()
        kind = line[:1]
        if kind in b"$=" and line != b"$-1\r\n":
            self.read(int(line[1:]) + 2)
        elif kind in b"*~>%":
            for _ in range(int(line[1:]) * (2 if kind == b"%" else 1)):
                self.read_reply()
        # BUSYGROUP means that an earlier attempt has created the consumer group.
        elif kind == b"-" and not line.startswith(b"-BUSYGROUP"):
            message = line[1:].decode().strip()
            error = TransientError if message.startswith(self.TRANSIENT) else TrainingError
            raise error(message)


class Resp3(Resp):
    def __init__(self, port: int, login: Login | None) -> None:
        super().__init__(port, login)
        self.call([b"HELLO", b"3"])


def sized(data: bytes) -> bytes:
    return struct.pack("<i", len(data)) + data


class Binary(Connection):
    """The protocol of src/docs/reference/binary-protocol.md, without authentication."""

    SUCCESS = (1, 3)
    TRANSIENT = (4, 5, 7, 8, 12)

    @staticmethod
    def encode(command: Command) -> bytes:
        match command:
            case [b"GET", key]:
                return b"\x11" + sized(b"\0\0" + sized(key))
            case [b"SET", key, value]:
                return b"\x12" + sized(b"\0" + sized(key) + sized(value) + b"\0\0")
            case _:
                # CALL carries any command. This one is linearizable, and may have any effect.
                header = struct.pack("<BBBi", 0, 2, 0, len(command))
                return b"\x1f\x20" + sized(header + b"".join(map(sized, command)))

    def read_reply(self) -> None:
        status, length = struct.unpack("<Bi", self.read(5))
        payload = self.read(length)
        if status not in self.SUCCESS:
            error = TransientError if status in self.TRANSIENT else TrainingError
            raise error(f"status {status}: {payload!r}")


class Http(Connection):
    """GET and SET over HTTP, without authentication."""

    @staticmethod
    def encode(command: Command) -> bytes:
        method = b"GET" if command[0] == b"GET" else b"PUT"
        body = b"".join(command[2:])
        request = b"%b /v1/keys/%b HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b"
        return request % (method, command[1], len(body), body)

    def read_reply(self) -> None:
        status = int(self.read_line().split()[1])
        length = 0
        while header := self.read_line().strip().lower():
            if header.startswith(b"content-length:"):
                length = int(header.split(b":")[1])
        body = self.read(length)

        if status not in (200, 204, 404):
            error = TransientError if status == 429 or status >= 500 else TrainingError
            raise error(f"status {status}: {body!r}")
