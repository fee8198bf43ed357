"""A client of the chart's service, which uses the password and the CA in the current folder.

`writes.py write` writes until it gets SIGTERM, and adds each acknowledged key to the file
`acknowledged`. `writes.py verify` fails unless the cluster has all of those keys.
"""

import signal
import socket
import ssl
import sys
import threading
import time
from pathlib import Path

SERVICE = "cache.default.svc"
ACKNOWLEDGED = Path("acknowledged")
TIMEOUT_S = 5
# A pod in a guest takes longer than this to come back, so a lost majority exceeds it.
LONGEST_PAUSE_S = 10
KEYS_PER_READ = 200


class Connection:
    """A connection through the service, with TLS and a login. An error reply raises OSError."""

    def __init__(self) -> None:
        context = ssl.create_default_context(cafile="certs/ca.crt")
        plain = socket.create_connection((SERVICE, 3001), TIMEOUT_S)
        self.stream = context.wrap_socket(plain, server_hostname=SERVICE).makefile("rwb")
        self.call("AUTH", Path("password").read_text().strip())

    def call(self, *words: str) -> str:
        """Sends a command whose reply is one line, and returns that line."""
        arguments = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        self.stream.write(f"*{len(words)}\r\n{arguments}".encode())
        self.stream.flush()
        reply = self.stream.readline().decode().strip()
        if not reply.startswith(("+", ":")):
            raise OSError(reply or "the connection has ended")
        return reply


def write() -> None:
    """Fails if there was a long pause. The last write begins after the signal, so none is hidden."""
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda _number, _frame: stopped.set())
    connection = None
    count = 0
    longest_pause = 0.0
    last_success = time.monotonic()
    with ACKNOWLEDGED.open("a") as acknowledged:
        while True:
            is_last = stopped.wait(0.1)
            key = f"write:{time.time_ns()}"
            try:
                connection = connection or Connection()
                connection.call("SET", key, "x")
            except OSError as error:
                print(time.strftime("%X"), error, file=sys.stderr)
                connection = None
                if is_last and time.monotonic() - last_success > LONGEST_PAUSE_S:
                    sys.exit("The writes have stopped.")
                continue
            print(key, file=acknowledged, flush=True)
            count += 1
            longest_pause = max(longest_pause, time.monotonic() - last_success)
            last_success = time.monotonic()
            if is_last:
                break
    print(f"{count} writes were acknowledged, and the longest pause was {longest_pause:.1f} s.")
    if longest_pause > LONGEST_PAUSE_S:
        sys.exit(f"A pause may last {LONGEST_PAUSE_S} s.")


def verify() -> None:
    keys = ACKNOWLEDGED.read_text().split()
    assert keys, "no write was acknowledged"
    connection = Connection()
    for start in range(0, len(keys), KEYS_PER_READ):
        batch = keys[start : start + KEYS_PER_READ]
        found = connection.call("EXISTS", *batch)
        assert found == f":{len(batch)}", f"some of the keys from {batch[0]} on are lost"
    print(f"All {len(keys)} acknowledged writes are there.")


{"write": write, "verify": verify}[sys.argv[1]]()
