"""Uploads backups to a server of S3, prunes them, and restores them."""

import json
import os
import re
import shutil
import subprocess
import unittest
from pathlib import Path

from machines import Network, run, wait_for
from s3 import start_s3

UPLOAD = "--upload=s3:bucket/cache"


def cachecli(port: int, *words: str) -> str:
    return run("cachecli", f"--addr=10.0.0.254:{port}", *words)


class Uploads(Network):
    def setUp(self) -> None:
        super().setUp()
        self.place = start_s3(self) / "cache"
        os.environ["RCLONE_CONFIG"] = str(self.work / "rclone.conf")

    def start(self, port: int, *flags: str) -> Path:
        """Starts a cluster of one node, and returns the folder of its sets."""
        addresses = f"--listen=10.0.0.254:{port}", f"--peer-listen=127.0.0.1:{port + 1000}"
        words = ["cached", *addresses, f"--data-dir={port}", "--log-level=off", *flags]
        node = subprocess.Popen(words)
        self.addCleanup(node.wait)
        self.addCleanup(node.kill)
        wait_for("the node", lambda: cachecli(port, "status"))
        [status] = json.loads(cachecli(port, "status", "--output=json"))
        return self.place / str(status["cluster"])

    def test_only_old_complete_sets_of_the_same_cluster_are_deleted(self) -> None:
        sets = self.start(3001)
        cachecli(3001, "backup", "local", UPLOAD)
        [recent] = sets.iterdir()
        old, unfinished = sets / "2020-01-01T000000Z-0000", sets / "2020-01-02T000000Z-0000"
        for name in old, unfinished, sets / "kept-by-hand":
            shutil.copytree(recent, name)
        (unfinished / "complete").unlink()

        self.start(3002)
        cachecli(3002, "backup", "other", UPLOAD, "--keep-days=1", "--keep-at-least=1")
        self.assertTrue((old / "first.backup").exists())
        cachecli(3001, "backup", "local", UPLOAD, "--keep-days=1")
        self.assertTrue((old / "complete").exists())
        cachecli(3001, "backup", "local", UPLOAD, "--keep-days=1", "--keep-at-least=1")
        self.assertFalse(old.exists())
        left = {file.parent for file in sets.glob("*/first.backup")}
        self.assertEqual(len(left), 5)
        self.assertLess({recent, unfinished, sets / "kept-by-hand"}, left)

    def test_no_bucket_is_created_and_no_old_version_is_deleted(self) -> None:
        sets = self.start(3001)
        with self.assertRaisesRegex(AssertionError, "(?s)exit code 4.*bucket doesn't exist"):
            cachecli(3001, "backup", "local", "--upload=s3:bukcet/cache")
        self.assertEqual(os.listdir("s3"), ["bucket"])

        cachecli(3001, "backup", "local", UPLOAD)
        [first] = sets.iterdir()
        old = first.rename(sets / "2020-01-01T000000Z-0000")
        logging = "RCLONE_DUMP=headers", "RCLONE_LOG_LEVEL=DEBUG", "RCLONE_LOG_FILE=requests"
        backup = "cachecli", "--addr=10.0.0.254:3001", "backup", "local", UPLOAD
        run("env", *logging, *backup, "--keep-at-least=1")
        requests = re.findall(r"([A-Z]+) (/\S*) HTTP/1", Path("requests").read_text())
        written = [path for method, path in requests if method == "PUT"]
        self.assertEqual([path.startswith("/bucket/cache/") for path in written], [True, True])
        self.assertEqual([path for _, path in requests if "version" in path], [])
        deleted = [path.split("?")[0] for method, path in requests if method == "DELETE"]
        folder = f"/bucket/cache/{sets.name}/{old.name}"
        self.assertEqual(deleted, [f"{folder}/complete", f"{folder}/first.backup"])

    def test_an_upload_that_reads_back_wrong_counts_for_nothing(self) -> None:
        sets = self.start(3001)
        old = sets / "2020-01-01T000000Z-0000"
        old.mkdir(parents=True)
        (old / "complete").touch()
        real = shutil.which("rclone")
        damaging = f'[ "$1" != cat ] && exec {real} "$@"; {real} "$@" | tr S X'
        run("install", "-D", "/dev/stdin", "bin/rclone", stdin=f"#!/bin/sh\n{damaging}\n")
        backup = "cachecli", "--addr=10.0.0.254:3001", "backup", "local", UPLOAD
        with self.assertRaisesRegex(AssertionError, "(?s)exit code 4.*doesn't read back"):
            run("env", f"PATH={self.work}/bin:{os.environ['PATH']}", *backup)
        self.assertEqual([it for it in sets.glob("*/*") if it.is_file()], [old / "complete"])
        metrics = run("curl", "--noproxy", "*", "http://10.0.0.254:3001/metrics")
        self.assertIn("\nraftcache_last_backup_timestamp_seconds 0", metrics)

    def test_the_set_of_two_shards_is_restored(self) -> None:
        sets = self.start(3001)
        self.start(3002, "--shard=b")
        cachecli(3001, "shards", "add", "--yes", "10.0.0.254:3002")
        cachecli(3001, "seed", "--keys=1000")
        cachecli(3002, "backup", "local", UPLOAD)
        [uploaded] = sets.iterdir()
        for port, name in (3003, "first"), (3004, "b"):
            file = f"s3:bucket/cache/{sets.name}/{uploaded.name}/{name}.backup"
            run("sh", "-c", f"rclone cat {file} | cached restore - --copy --data-dir {port}")
            self.start(port)
        cachecli(3003, "shards", "relink", "--yes", "10.0.0.254:3003", "10.0.0.254:3004")
        cachecli(3004, "read", "--keys=1000")


unittest.main()
