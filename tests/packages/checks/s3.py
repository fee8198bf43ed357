"""A server of S3 with static keys, for the checks of uploads."""

import os
import subprocess
import unittest
from pathlib import Path

from machines import ROOT, run, wait_for

ENDPOINT = "http://10.0.0.254:9000"


def start_s3(test: unittest.TestCase) -> Path:
    """Serves the folder s3, writes the manual's rclone.conf for it, and returns the bucket's folder."""
    # This machine's settings for its own S3 or its proxy would also apply to this server.
    for name in [it for it in os.environ if it.startswith("AWS_") or it.upper().endswith("_PROXY")]:
        del os.environ[name]
    bucket = Path("s3/bucket").resolve()
    bucket.mkdir(parents=True)
    program = Path(os.environ["TARGET"], "servers/rclone/bin/rclone")
    # The server's cache expires faster than a client starts, so it also shows the files that a test
    # puts into the folder. With a time of 0, its timer would spin and starve the requests.
    flags = "--addr=10.0.0.254:9000", "--auth-key=KEY,SECRET", "--dir-cache-time=20ms", "--quiet"
    server = subprocess.Popen([program, "serve", "s3", *flags, "--config=", "s3"])
    test.addCleanup(server.wait)
    test.addCleanup(server.kill)
    page = (ROOT / "src/docs/operate/backup.md").read_text()
    settings = page.split("```ini")[1].split("```")[0]
    Path("rclone.conf").write_text(settings.replace("https://s3.example.com", ENDPOINT))
    probe = "rclone", "--config=rclone.conf", "--retries=1", "--low-level-retries=1", "lsd", "s3:"
    wait_for("the server of S3", lambda: run(*probe))
    return bucket
