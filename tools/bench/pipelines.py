"""Sends pipelines of Redis commands in rounds, so that each run makes the same requests.

In a round, each client sends one pipeline, and then all replies are read. An error reply ends the run.
"""

import argparse
import itertools
import socket
from collections.abc import Iterator
from typing import BinaryIO

# The numbers from which the names of keys are made. The step is coprime to their count.
KEYS = 2000
KEY_STEP = 761


def encode(command: str) -> bytes:
    """Encodes a command whose arguments are separated by spaces."""
    arguments = [argument.encode() for argument in command.split()]
    parts = [b"$%d\r\n%s\r\n" % (len(argument), argument) for argument in arguments]
    return b"*%d\r\n%s" % (len(arguments), b"".join(parts))


def requests_of(templates: list[str]) -> Iterator[bytes]:
    """Repeats the commands for ever. Each repetition has another number in place of `#`."""
    numbers = (number * KEY_STEP % KEYS for number in range(KEYS))
    commands = (template.replace("#", str(number)) for number in numbers for template in templates)
    return itertools.cycle(encode(command) for command in commands)


def skip_reply(replies: BinaryIO) -> None:
    """Reads one reply, which has to be no array."""
    line = replies.readline()
    if line[:1] not in (b"+", b":", b"$"):
        raise SystemExit(f"unexpected reply: {line!r}")
    if line[:1] == b"$" and line != b"$-1\r\n":
        replies.read(int(line[1:]) + 2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("host")
    for name in ("port", "requests", "clients", "pipeline"):
        parser.add_argument(name, type=int)
    parser.add_argument("commands", help="the commands, separated by semicolons")
    flags = parser.parse_args()

    # Without the timeout, it would wait for ever for a server that hangs.
    address = (flags.host, flags.port)
    clients = [socket.create_connection(address, timeout=300) for _ in range(flags.clients)]
    readers = [client.makefile("rb") for client in clients]
    requests = requests_of(flags.commands.split(";"))

    for _ in range(flags.requests // (flags.clients * flags.pipeline)):
        for client in clients:
            client.sendall(b"".join(itertools.islice(requests, flags.pipeline)))
        for replies in readers:
            for _ in range(flags.pipeline):
                skip_reply(replies)


if __name__ == "__main__":
    main()
