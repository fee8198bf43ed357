"""Installs what `make dist` has built on three machines, by the commands in the manual.

Each machine has its own layer over /etc, /usr and /var, so the real ones stay as they are.
"""

import os
import re
import unittest
from pathlib import Path

from machines import ROOT, Machine, Network, run, wait_for

BUILT = Path(os.environ["TARGET"], "dist")
VERSION = run("cached", "--version").split()[1]

# This script runs the manual's import while a Redis with keys of all types takes writes.
BUSY_IMPORT = r"""
redis-server --bind 127.0.0.1 --save '' --repl-diskless-sync-delay 0 >/dev/null & server=$!
trap 'kill $server' EXIT
until redis-cli ping; do sleep 0.1; done
seq 12500 | sed 's/.*/SET s& v EX 9000,RPUSH l& a b,SADD m& a,HSET h& a b,ZADD z& 1 a,XADD x& * a b,PFADD p& a,GEOADD g& 1 2 a/' |
    tr , '\n' | redis-cli --pipe
redis-benchmark -t incr -c 1 -l >/dev/null & writer=$!
{command} 2>import.log & import=$!
until grep 'can be switched' import.log; do kill -0 $import; sleep 0.1; done
kill $writer; wait $writer || true
kill -INT $import; wait $import
redis-cli get counter:__rand_int__ >counted
"""

# This stand-in records its calls. It starts the service with the unit's user, variables and command.
SYSTEMCTL = r"""#!/bin/bash
echo "$*" >>/run/calls
unit() { sed -n "s/^$1=//p" /lib/systemd/system/cached.service; }
case $* in
*--now* | *start*)
    setpriv --reuid "$(unit User)" --regid "$(unit User)" --clear-groups env -i $(unit Environment) \
        $(grep -v '^#' "$(unit EnvironmentFile)") $(unit ExecStart) </dev/null &>/run/log &
    echo $! >/run/pid ;;
*stop*) kill "$(</run/pid)" ;;
esac
"""


class Package(Network):
    def machine(self, name: str, address: str) -> Machine:
        machine = Machine(address)
        self.addCleanup(machine.remove)
        machine.sh(f"""
            mkdir {self.work}/{name}; cd {self.work}/{name}; mount -t tmpfs layers .; cd "$PWD"
            for folder in etc usr var; do
                mkdir $folder $folder.work
                mount -t overlay -o lowerdir=/$folder,upperdir=$folder,workdir=$folder.work layer /$folder
            done
            mount -t tmpfs run /run; mkdir -p /run/systemd/system; rm -f /usr/sbin/policy-rc.d
            cp {BUILT}/raftcache_{VERSION}_*.deb /run
            install {self.work}/systemctl /usr/bin
            printf '#!/bin/sh\\nexec {self.work}/ssh-"$@"' >/usr/bin/ssh; chmod +x /usr/bin/ssh
            echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/yes""")
        ssh = Path(f"ssh-{address}")
        ssh.write_text(f'#!/bin/sh\nexec {" ".join(machine.enter)} sh -c "$1"')
        ssh.chmod(0o700)
        return machine

    def test_the_commands_of_the_manual_make_a_closed_cluster(self) -> None:
        Path("systemctl").write_text(SYSTEMCTL)
        machines = {name: self.machine(name, f"10.0.0.{i}") for i, name in enumerate("abc", 1)}
        page = (ROOT / "src/docs/deploy.md").read_text()
        commands = re.findall(r"^([abc])# (.*?)\n(?=[abc]# |```)", page, re.MULTILINE | re.DOTALL)
        self.assertIn(len(commands), range(10, 16))
        shell = "cd /run; export PATH=/usr/bin:/usr/sbin\n"

        def a(script: str) -> str:
            return machines["a"].sh(shell + script)

        for name, command in commands:
            if command.startswith("cachecli import"):
                command = BUSY_IMPORT.format(command=command.replace("//old:", "//127.0.0.1:"))
            machines[name].sh(shell + command)
            if command.startswith("apt install"):
                self.assertEqual(
                    set(machines[name].sh("cat /run/calls").splitlines()), {"daemon-reload"}
                )
            if command.startswith("export"):
                shell += command + "\n"
                wait_for("three voters", lambda: a("cachecli status").count(" follower ") == 2)
        self.assertIn(": 100001 keys", a("cachecli backup --check cache.backup"))
        self.assertEqual(a("cachecli get counter:__rand_int__"), a("cat counted"))
        self.assertIn("<title>", a("curl --fail --cacert certs/ca.crt https://10.0.0.1:3001/ui"))
        a("cachecli seed --keys 1000")
        self.assertRaisesRegex(
            AssertionError, "exit code 4", a, "CACHED_PASSWORD_FILE= cachecli get k"
        )
        self.assertRaisesRegex(
            AssertionError, "exit code [34]", a, "CACHECLI_TLS_CA= cachecli get k"
        )
        self.assertEqual(
            a("stat -c '%U %G %a' /etc/cached /var/lib/cached"),
            "root cached 750\ncached cached 700\n",
        )
        self.assertIn("--peer-listen", a("man cached"))

        # An upgrade keeps the process and its settings, and a purge keeps the data.
        a("dpkg --install raftcache_*.deb; grep ^CACHED_JOIN /etc/cached/cached.env")
        self.assertNotRegex(a("cat calls"), "start|stop")
        a("cachecli read --keys 1000; dpkg --purge raftcache")
        self.assertIn("stop cached.service", a("cat calls"))
        a("test -f /var/lib/cached/identity; test ! -e /usr/bin/cached")

    def test_the_tarball_has_stripped_programs_and_their_licences(self) -> None:
        [tarball] = BUILT.glob(f"raftcache-{VERSION}-*.tar.gz")
        run("tar", "-xf", tarball, "--strip-components=1")
        for program in "bin/cached", "bin/cachecli":
            self.assertIn(VERSION, run(program, "--version"))
            self.assertNotIn(".symtab", run("readelf", "--sections", program))
        licences = Path("share/doc/raftcache/LICENSES-OF-DEPENDENCIES").read_text()
        for name in "\nring ", "\ntokio ", "Lua.org":
            self.assertIn(name, licences)


unittest.main()
