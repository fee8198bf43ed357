"""Starts nodes as Redis is started, on machines of their own and with Redis' default ports."""

import os
import shlex
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from machines import ROOT, Machine, Network, wait_for

DEBIAN_FILE = "/etc/redis/redis.conf"
JOIN = "--join 10.0.0.1:6379,10.0.0.2:6379,10.0.0.3:6379"


class LikeRedis(Network):
    def setUp(self) -> None:
        super().setUp()
        self.machines = [Machine(f"10.0.0.{number}") for number in (1, 2, 3)]
        for machine in self.machines:
            self.addCleanup(machine.remove)
            Path(machine.address).mkdir()

    def start(self, machine: Machine, line: str) -> subprocess.Popen[bytes]:
        """Starts a node in the machine's folder. Its standard error goes to the file `stderr` there."""
        folder = self.work / machine.address
        with open(folder / "stderr", "ab") as stderr:
            words = [*machine.enter, f"--wd={folder}", *shlex.split(line)]
            node = subprocess.Popen(words, stderr=stderr)
        self.addCleanup(node.wait)
        self.addCleanup(node.kill)
        return node

    def ask(self, host: str, line: str, caller: int = 2) -> str:
        """Runs redis-cli on one of the machines."""
        return self.machines[caller].sh(f"redis-cli --no-auth-warning -h {host} {line}").strip()

    def wait_reply(self, host: str, line: str, reply: str, caller: int = 2) -> None:
        def has_reply() -> bool:
            self.assertEqual(self.ask(host, line, caller), reply)
            return True

        wait_for(line, has_reply)

    def listening(self, machine: Machine) -> set[str]:
        return {line.split()[3] for line in machine.sh("ss -Hltn").splitlines()}

    def wait_voters(self, count: int) -> None:
        members = "CACHED_PASSWORD=secret cachecli --addr 10.0.0.2:6379 members --output json"

        def voters() -> int:
            return self.machines[1].sh(members).replace(" ", "").count('"voter":true')

        wait_for("the voters", lambda: voters() == count)

    def test_three_nodes_start_from_the_file_of_debian(self) -> None:
        nodes = []
        for machine in self.machines:
            own = f"--bind {machine.address} --dir {self.work / machine.address} --logfile log"
            nodes.append(self.start(machine, f"cached {DEBIAN_FILE} {own} --requirepass secret {JOIN}"))
        self.wait_voters(3)

        self.wait_reply("10.0.0.1", "-a secret set key value", "OK")
        self.assertIn("NOAUTH", self.ask("10.0.0.2", "get key"))
        self.assertEqual(self.listening(self.machines[0]), {"10.0.0.1:6379", "10.0.0.1:16379"})
        self.assertIn("stays in the foreground", Path("10.0.0.1/stderr").read_text())
        self.assertIn("serving on 10.0.0.1:6379", Path("10.0.0.1/log").read_text())
        self.assertTrue(Path("10.0.0.1/raftcache/identity").exists())

        arguments = Path(f"/proc/{nodes[0].pid}/cmdline").read_text()
        self.assertIn("--requirepass", arguments)
        self.assertNotIn("secret", arguments)

        nodes[0].kill()
        self.wait_reply("10.0.0.2", "-a secret get key", "value")

    def test_without_a_password_other_machines_are_denied(self) -> None:
        machine = self.machines[0]
        os.symlink(str(shutil.which("cached")), "redis-server")
        ports = "--listen-cluster :7000 --listen-sentinel 10.0.0.1:26379"
        node = self.start(machine, f"{self.work}/redis-server {ports}")
        self.wait_reply("127.0.0.1", "ping", "PONG", caller=0)

        for port in 6379, 7000, 26379:
            self.assertIn("DENIED", self.ask("10.0.0.1", f"-p {port} ping"))
        self.assertIn("refuses other machines", Path("10.0.0.1/stderr").read_text())
        status = "cachecli --addr 127.0.0.1:6379 status"
        self.assertIn("refuses other machines", machine.sh(status))

        node.terminate()
        node.wait()
        self.start(machine, "cached --protected-mode no")
        self.wait_reply("10.0.0.1", "ping", "PONG")
        self.assertIn("127.0.0.1:16379", self.listening(machine))
        wait_for("the notice", lambda: "reach the keys without a login" in machine.sh(status))
        self.assertIn("OK", self.ask("10.0.0.1", "acl setuser default '>secret'"))
        wait_for("its end", lambda: "notice" not in machine.sh(f"CACHED_PASSWORD=secret {status}"))

    def test_a_single_node_gets_two_more(self) -> None:
        first, *others = self.machines
        node = self.start(first, "cached --requirepass secret")
        self.wait_reply("10.0.0.1", "-a secret set key value", "OK")
        node.terminate()
        node.wait()

        node = self.start(first, f"cached --requirepass secret {JOIN}")
        for machine in others:
            self.start(machine, f"cached --requirepass secret {JOIN}")
        self.wait_voters(3)

        node.kill()
        self.wait_reply("10.0.0.3", "-a secret get key", "value")
        self.wait_reply("10.0.0.2", "-a secret incr count", "1")

    def test_the_entrypoint_changes_the_owner_only_of_the_paths_of_the_node(self) -> None:
        # The user redis has to reach the programs and the volume.
        image = Path(self.enterContext(tempfile.TemporaryDirectory()))
        image.chmod(0o755)
        shutil.copy(str(shutil.which("cached")), image)
        for script in (ROOT / "tools/dist/like-redis").iterdir():
            copy = Path(shutil.copy(script, image))
            copy.write_text(copy.read_text().replace("/usr/local/share/raftcache", str(image)))
        shutil.copy(image / "redis-server", image / "valkey-server")

        volume = image / "volume"
        volume.mkdir()
        for name in ("photo", "log", "dump.rdb"):
            (volume / name).write_text(name)

        def owners() -> dict[str, str]:
            return {path.name: path.owner() for path in [volume, *volume.iterdir()]}

        server = f"docker-entrypoint.sh valkey-server --dir {volume} --logfile log --requirepass secret"
        line = f"env PATH={image}:{os.environ['PATH']} {server}"
        self.assertEqual(self.start(self.machines[0], line).wait(), 1, "the snapshot stops the start")
        self.assertEqual(owners(), {"volume": "redis", "log": "redis", "photo": "root", "dump.rdb": "root"})

        (volume / "raftcache").mkdir()
        self.start(self.machines[0], line)
        self.wait_reply("10.0.0.1", "-a secret set key value", "OK")
        self.assertEqual(owners()["raftcache"], "redis")

        check = f"env VALKEYCLI_AUTH=secret {image}/valkey-cli -u valkey://10.0.0.1:6379 get key"
        self.assertEqual(self.machines[1].sh(check).strip(), "value")

        # The entrypoint also finds the paths that only Valkey's variable names.
        second = image / "second"
        second.mkdir()
        extra = f"VALKEY_EXTRA_FLAGS='--dir {second} --requirepass extra'"
        path = f"PATH={image}:{os.environ['PATH']}"
        self.start(self.machines[1], f"env {path} {extra} docker-entrypoint.sh valkey-server")
        self.wait_reply("10.0.0.2", "-a extra set key value", "OK")
        self.assertIn("NOAUTH", self.ask("10.0.0.2", "get key"))
        self.assertEqual((second / "raftcache").owner(), "redis")


unittest.main(buffer=True)
