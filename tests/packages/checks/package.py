"""Installs what `make dist` has built on three machines, by the commands in the manual.

Each machine has its own layer over /etc, /usr and /var, so the real ones stay as they are.
"""

import json
import os
import re
import shlex
import subprocess
import unittest
from functools import partial
from pathlib import Path

from machines import ROOT, Machine, Network, run, wait_for, wait_for_clean_status
from s3 import start_s3

BUILT = Path(os.environ["TARGET"], "dist")
VERSION = run("cached", "--version").split()[1]

# These panels of the dashboard are empty in a healthy cluster.
PANELS_OF_FAILURES = {"Refused requests"}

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

# This stand-in records its calls. It runs a service with the unit's user, variables and command.
SYSTEMCTL = r"""#!/bin/bash
echo "$*" >>/run/calls
name=${*: -1}
unit() { sed -z 's/\\\n//g' "/lib/systemd/system/${name%.service}.service" | sed -n "s/^$1=//p"; }
execute() {
    exec setpriv --reuid "$(unit User)" --regid "$(unit User)" --clear-groups env -i $(unit Environment) \
        $(grep -v '^#' "$(unit EnvironmentFile)") sh -c "exec $(unit ExecStart)" </dev/null
}
start() { execute &>>/run/log & echo $! >/run/pid; }
stop() { kill "$(</run/pid)" && flock /var/lib/cached/lock true; }
case $* in
*stop*) stop ;;
*.timer) ;;
*backup*) install -d -o cached "/var/cache/$(unit CacheDirectory)"; execute ;;
*restart*) stop; start ;;
*--now* | *start*) start ;;
esac
"""


def block(page: str, heading: str, language: str) -> str:
    """Returns the first block in this language below a heading of the manual."""
    text = (ROOT / "src/docs" / page).read_text().split(f"# {heading}\n")[1]
    return text.split(f"```{language}\n")[1].split("```")[0]


def commands_in(text: str) -> list[tuple[str, str]]:
    """Returns the machine and the command of each prompt. Only a here document has further lines."""
    return re.findall(r"^([abc])# ([^\n]*<<END\n.*?^END|[^\n]*)", text, re.MULTILINE | re.DOTALL)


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
            # Otherwise, every call of dpkg indexes the host's man pages, which can take minutes.
            rm -f /var/lib/man-db/auto-update
            cp {BUILT}/raftcache_{VERSION}_*.deb /run
            install {self.work}/systemctl /usr/bin
            printf '#!/bin/sh\\nexec {self.work}/ssh-"$@"' >/usr/bin/ssh; chmod +x /usr/bin/ssh
            echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/yes""")
        ssh = Path(f"ssh-{address}")
        ssh.write_text(f'#!/bin/sh\nexec {" ".join(machine.enter)} sh -c "$1"')
        ssh.chmod(0o700)
        return machine

    def sh(self, name: str, script: str) -> str:
        return self.machines[name].sh(self.shells[name] + script)

    def follow(self, commands: list[tuple[str, str]]) -> None:
        """Types commands. A variable stays set for the later ones on its machine."""
        for name, command in commands:
            if re.match(r"export |\w+=", command):
                self.shells[name] += command + "\n"
            else:
                self.sh(name, command)

    def wait_for_three_voters(self) -> None:
        wait_for("three voters", lambda: self.sh("a", "cachecli status").count(" follower ") == 2)

    def install(self) -> None:
        Path("systemctl").write_text(SYSTEMCTL)
        self.machines = {name: self.machine(name, f"10.0.0.{i}") for i, name in enumerate("abc", 1)}
        self.shells = dict.fromkeys(self.machines, "cd /run; export PATH=/usr/bin:/usr/sbin\n")
        page = (ROOT / "src/docs/operate/deploy.md").read_text()
        commands = commands_in(page.split("# Rehearse a restore")[0])
        self.assertIn(len(commands), range(10, 16))
        for name, command in commands:
            if command == "cachecli status":
                self.wait_for_three_voters()
            if command.startswith("cachecli import"):
                command = BUSY_IMPORT.format(command=command.replace("//old:", "//127.0.0.1:"))
            self.follow([(name, command)])
            if command.startswith("apt install"):
                calls = self.sh(name, "cat /run/calls").splitlines()
                self.assertEqual(set(calls), {"daemon-reload"})

    def assert_clean_status(self) -> None:
        wait_for_clean_status(self.status)
        self.assertIn("guards: --tls only, --peer-tls only, --tls-ca", self.status())

    def status(self) -> str:
        return self.sh("a", "cachecli status 2>&1")

    def rehearse_a_restore(self) -> None:
        """Types the commands into one shell, because one of them starts a job that a later one ends."""
        commands = commands_in(block("operate/deploy.md", "Rehearse a restore", "console"))
        printed = self.sh("a", "\n".join(command for _, command in commands))
        self.assertTrue(printed.endswith("\n100001\n"), printed)

    def undo_a_flush(self) -> None:
        self.sh("a", "cachecli set session:1 kept; cachecli flushall")
        find, rewind, restore = commands_in(
            block("operate/recover.md", "Data was deleted by mistake", "console")
        )
        wait_for("the flush", lambda: self.sh(*find))
        index = self.sh(*find).split()[0]
        self.follow([(rewind[0], re.sub(r"\d+", index, rewind[1])), restore])
        self.assertEqual(self.sh("a", "cachecli scan"), "session:1\n")

    def serve(self, *words: str) -> None:
        """Runs a server on machine a until the test ends."""
        server = subprocess.Popen([*self.machines["a"].enter, *words], stderr=subprocess.DEVNULL)
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)

    def scrape(self) -> None:
        settings = block("operate/monitor.md", "Alerts and metrics", "yaml")
        Path("prometheus.yml").write_text("global: {scrape_interval: 1s}\n" + settings)
        self.sh("a", "install -D certs/ca.crt /etc/prometheus/raftcache-ca.crt")
        self.serve(
            "prometheus",
            f"--config.file={self.work}/prometheus.yml",
            "--storage.tsdb.path=/run/prometheus",
            "--web.listen-address=127.0.0.1:9090",
        )

        def query(expression: str) -> list[str]:
            words = ["promtool", "query", "instant", "http://127.0.0.1:9090", expression]
            return re.findall(r"=> (\S+)", self.sh("a", shlex.join(words)))

        wait_for("three scraped nodes", lambda: query("sum(up)") == ["3"])
        self.assertIn("RaftcacheUnavailable", self.sh("a", "curl 127.0.0.1:9090/api/v1/rules"))
        panels = json.loads((ROOT / "tools/dist/grafana.json").read_text())["panels"]
        for panel in (it for it in panels if it["title"] not in PANELS_OF_FAILURES):
            expression = panel["targets"][0]["expr"].replace("$__rate_interval", "1m")
            expression = expression.replace("$job", "raftcache").replace("$instance", ".*")
            wait_for(panel["title"], partial(query, expression))

    def restart_behind_the_balancer(self) -> None:
        settings = block("operate/load-balancers.md", "A check of /ready", "haproxy")
        Path("haproxy.cfg").write_text(settings)
        self.serve("haproxy", "-db", "-f", f"{self.work}/haproxy.cfg")
        read = "cachecli --addr 127.0.0.1:6379 get session:1"
        wait_for("the balancer", lambda: self.sh("a", read) == "kept\n")
        self.sh("a", block("operate/members.md", "A rolling restart", "sh"))
        for name in self.machines:
            self.assertIn("restart cached", self.sh(name, "cat calls"))
        self.wait_for_three_voters()
        wait_for("the balancer", lambda: self.sh("a", read) == "kept\n")

    def lose_all_nodes(self) -> None:
        for name in self.machines:
            self.sh(name, "systemctl stop cached; find /var/lib/cached -mindepth 1 -delete")
        self.sh("a", "rm cache.backup")
        export, listing, *restore = commands_in(
            block("operate/recover.md", "All nodes are lost", "console")
        )
        self.follow([export])
        chosen = self.sh(*listing).split()[-1].removesuffix("/complete")
        self.follow([(name, command.replace("CLUSTER/TIME", chosen)) for name, command in restore])
        self.wait_for_three_voters()
        self.assertEqual(self.sh("a", "cachecli get session:1"), "kept\n")

    def test_the_commands_of_the_manual_make_and_run_a_secured_cluster(self) -> None:
        self.install()
        self.rehearse_a_restore()
        self.assert_clean_status()
        for name in self.machines:
            self.sh(name, "grep ^CACHED_BOOTSTRAP=never /etc/cached/cached.env")
        a = partial(self.sh, "a")
        self.assertIn(": 100001 keys", a("cachecli backup --check cache.backup"))
        self.assertEqual(a("cachecli get counter:__rand_int__"), a("cat counted"))
        self.assertIn("<title>", a("curl --fail --cacert certs/ca.crt https://10.0.0.1:3001/ui"))
        self.assertIn('"requires_tls":true', a("cachecli status --output json"))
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

        self.undo_a_flush()
        self.assert_clean_status()
        self.follow(commands_in(block("operate/backup.md", "Backups", "console")))
        start_s3(self)
        a(f"cp {self.work}/rclone.conf .")
        self.follow(commands_in(block("operate/backup.md", "Nightly backups", "console")))
        self.assert_clean_status()
        self.scrape()
        self.restart_behind_the_balancer()
        self.assert_clean_status()
        self.lose_all_nodes()
        self.assert_clean_status()

        # An upgrade keeps the process and its settings, and a purge keeps the data.
        a("cachecli seed --keys 1000; rm calls")
        a("dpkg --install raftcache_*.deb; grep ^CACHED_JOIN /etc/cached/cached.env")
        self.assertNotRegex(a("cat calls"), "start|stop")
        a("cachecli read --keys 1000; dpkg --purge raftcache")
        self.assertIn("stop cached.service", a("cat calls"))
        a("test -f /var/lib/cached/identity; test ! -e /usr/bin/cached")

    def test_the_package_follows_the_policy_and_its_manual_has_no_dead_link(self) -> None:
        [package] = BUILT.glob(f"raftcache_{VERSION}_*.deb")
        run("lintian", "--allow-root", "--fail-on=error", package)
        run("dpkg-deb", "--extract", package, "files")
        manual = Path("files/usr/share/doc/raftcache/manual")
        source = ROOT / "src/docs"
        pages = {page.relative_to(manual) for page in manual.rglob("*.md")}
        self.assertEqual(pages, {page.relative_to(source) for page in source.rglob("*.md")})

        targets = {
            (manual / page.parent / link).resolve()
            for page in pages
            for link in re.findall(r"\]\(([\w./-]+)[#)]", (manual / page).read_text())
        }
        self.assertIn(Path("files/usr/share/raftcache/alerts.yml").resolve(), targets)
        self.assertEqual([target for target in targets if not target.exists()], [])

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
