"""Machines for a check: each is a network and a mount namespace, and a bridge connects them."""

import itertools
import os
import re
import subprocess
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[3]
PATIENCE_S = 120


def run(*words: str | Path, stdin: str = "") -> str:
    """Returns the output of a command, and fails with that output if the command does."""
    done = subprocess.run(
        words, input=stdin, text=True, capture_output=True, timeout=PATIENCE_S, check=False
    )
    assert done.returncode == 0, f"{words}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Waits until the condition is true. A failed assertion in it counts as false."""
    deadline, reason = time.monotonic() + PATIENCE_S, ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except AssertionError as error:
            reason = str(error)
        time.sleep(0.1)
    raise AssertionError(f"gave up waiting for {what}\n{reason}")


def wait_for_clean_status(status: Callable[[], str]) -> None:
    """Waits until this output of `cachecli status` has a leader, and neither a warning nor a notice."""

    def is_clean() -> bool:
        text = status()
        assert " leader " in text and not re.search("warning|notice|unreachable", text), text
        return True

    wait_for("a clean status", is_clean)


class Machine:
    """A machine with one address, which lasts as long as the process that holds its namespaces."""

    links = itertools.count()

    def __init__(self, address: str) -> None:
        self.address, self.link = address, f"link{next(self.links)}"
        hold = ["unshare", "--net", "--mount", "sh", "-c", "echo; exec sleep infinity"]
        self.holder = subprocess.Popen(hold, stdout=subprocess.PIPE)
        assert self.holder.stdout and self.holder.stdout.readline()
        self.holder.stdout.close()
        self.enter = ["nsenter", "--net", "--mount", f"--target={self.holder.pid}"]
        peer = f"peer name eth0 netns {self.holder.pid}"
        run(*f"ip link add {self.link} up master switch type veth {peer}".split())
        self.sh(f"ip link set lo up; ip link set eth0 up; ip address add {address}/24 dev eth0")

    def sh(self, script: str) -> str:
        return run(*self.enter, "bash", "-euo", "pipefail", "-c", script)

    def remove(self) -> None:
        run("ip", "link", "delete", self.link)
        self.holder.kill()
        self.holder.wait()


class Network(unittest.TestCase):
    """Gives each test a bridge at 10.0.0.254, its own /etc/hosts, and an empty current directory."""

    def setUp(self) -> None:
        assert os.getpid() == 1, "run.sh has to start this check, in namespaces of its own"
        self.work = Path(self.enterContext(TemporaryDirectory(prefix="raftcache-dist.")))
        os.chdir(self.work)
        self.addCleanup(os.chdir, ROOT)
        Path("hosts").write_text("127.0.0.1 localhost\n")
        Path("nsswitch.conf").write_text("hosts: files\n")
        for name in "hosts", "nsswitch.conf":
            run("mount", "--bind", name, f"/etc/{name}")
            self.addCleanup(run, "umount", f"/etc/{name}")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "switch", "up", "type", "bridge")
        self.addCleanup(run, "ip", "link", "delete", "switch")
        run("ip", "address", "add", "10.0.0.254/24", "dev", "switch")
