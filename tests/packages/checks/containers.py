"""Runs the command lines of the chart and of the Compose file as processes, each on its own machine.

This file stands in for the container engine and for Kubernetes. It takes from the rendered objects
what they would: arguments, variables, volumes, names and probes. A volume is a folder whose path
replaces the mount point in arguments and variables.
"""

import itertools
import json
import os
import re
import shlex
import shutil
import subprocess
import unittest
from functools import partial
from pathlib import Path

import yaml
from kubernetes_api import Object, start_api
from machines import ROOT, Machine, Network, run, wait_for, wait_for_clean_status
from s3 import start_s3

DIST = ROOT / "tools/dist"
IMAGE = dict(re.findall(r"^([A-Z]+) (.*)", (DIST / "Containerfile").read_text(), re.MULTILINE))
RELEASE, RELEASE_COMMIT = (ROOT / "tools/releases.txt").read_text().splitlines()[-1].split()
RELEASED_IMAGE = f"raftcache:{RELEASE}"


def render(*values: str, chart: Path = DIST / "chart", release: str = "cache") -> dict[str, Object]:
    """Returns the objects of a chart, by kind and name. A value with dashes is a flag of Helm."""
    flags = [it if it.startswith("--") else f"--set={it}" for it in ("image=raftcache", *values)]
    text = run("helm", "template", release, chart, "--namespace=default", *flags)
    Path("rendered.yaml").write_text(text)
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in yaml.safe_load_all(text)}


def released_chart() -> Path:
    """Unpacks the chart of the last release into the current directory."""
    run("sh", "-c", f"git -C {DIST} archive {RELEASE_COMMIT} chart | tar -x")
    return Path("chart")


class Container:
    """A container of the image. Each has a new address, as a new pod does."""

    numbers = itertools.count(1)

    def __init__(self, variables: dict[str, str], mounts: dict[str, Path]) -> None:
        self.machine, self.mounts = Machine(f"10.0.0.{next(self.numbers)}"), mounts
        self.variables = dict(it.split("=") for it in IMAGE["ENV"].split()) | variables
        self.process: subprocess.Popen[bytes] | None = None
        self.path = os.environ["PATH"]

    def command(self, words: list[str]) -> list[str]:
        words = [f"{name}={value}" for name, value in self.variables.items()] + words
        for point, folder in self.mounts.items():
            words = [re.sub(rf"(?<=[= ]){point}\b", str(folder), word) for word in words]
        return [*self.machine.enter, "env", "-i", f"PATH={self.path}", *words]

    def start(self, arguments: list[str]) -> None:
        self.run(json.loads(IMAGE["ENTRYPOINT"]) + arguments)

    def run(self, words: list[str]) -> None:
        with open("log", "ab") as log:
            self.process = subprocess.Popen(self.command(words), stderr=log)

    def exec(self, line: str) -> str:
        return run(*self.command(line.split()))

    def has_ended(self) -> bool:
        return self.process is None or self.process.poll() is not None

    def remove(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait(20)
        self.machine.remove()


class Pod(Container):
    """A pod with one container."""

    def __init__(self, name: str, spec: Object) -> None:
        [self.spec] = spec["containers"]
        folders = {"data": Path(f"data-{name}")}
        for volume in spec.get("volumes", []):
            if "emptyDir" in volume:
                continue
            if claim := volume.get("persistentVolumeClaim"):
                folders[volume["name"]] = Path(claim["claimName"])
                continue
            folder = folders[volume["name"]] = Path(f"{name}-{volume['name']}")
            folder.mkdir(exist_ok=True)
            for item in volume["secret"]["items"]:
                shutil.copy(
                    Path(volume["secret"]["secretName"], item["key"]), folder / item["path"]
                )
        folders["data"].mkdir(exist_ok=True)
        (folders["data"] / "lost+found").mkdir(exist_ok=True)
        mounts = {
            it["mountPath"]: folders[it["name"]].resolve() for it in self.spec["volumeMounts"]
        }
        fields = {"metadata.name": name}
        variables = {
            it["name"]: it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
            for it in self.spec["env"]
        }
        super().__init__(variables, mounts)
        if self.spec["image"] == RELEASED_IMAGE:
            self.path = f"{os.environ['TARGET']}/released/{RELEASE}:{self.path}"
            # That image opens its peer port with another variable than today's.
            self.variables["CACHED_PEER_LISTEN"] = ":4001"

    def expanded(self, field: str) -> list[str]:
        def value(found: re.Match[str]) -> str:
            return self.variables[found[1]] if found[1] else "$"

        return [re.sub(r"\$\$|\$\((\w+)\)", value, word) for word in self.spec[field]]

    def probe(self, kind: str) -> bool:
        """Asks from outside the pod, without a login and without checking the certificate."""
        get = self.spec[f"{kind}Probe"]["httpGet"]
        [port] = [it["containerPort"] for it in self.spec["ports"] if it["name"] == get["port"]]
        url = f"{get['scheme']}://{self.machine.address}:{port}{get['path']}"
        curl = ["curl", "--noproxy", "*", "--insecure", "--fail", "--max-time", "2", url]
        return subprocess.run(curl, capture_output=True, check=False).returncode == 0


class Cluster(Network):
    """Shows the log of all containers if a test fails."""

    def setUp(self) -> None:
        super().setUp()
        Path("log").touch()
        self.addCleanup(lambda: print(Path("log").read_text()))

    def publish(self, names: dict[str, Container]) -> None:
        lines = [f"{it.machine.address} {name}\n" for name, it in names.items()]
        Path("hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def assert_voters(self, container: Container, names: list[str]) -> None:
        members = json.loads(container.exec("cachecli members --output json"))
        self.assertEqual({it["id"]: it["voter"] for it in members}, dict.fromkeys(names, True))


class Chart(Cluster):
    def setUp(self) -> None:
        super().setUp()
        self.pods: dict[str, Pod] = {}
        self.chart = DIST / "chart"
        self.addCleanup(self.remove_pods)

    def remove_pods(self) -> None:
        while self.pods:
            self.pods.popitem()[1].remove()

    def of_kind(self, kind: str) -> list[Object]:
        return [it for it in self.objects.values() if it["kind"] == kind]

    def run_job(self, job: Object) -> str:
        pod = Pod("job", job["spec"]["template"]["spec"])
        try:
            return run(*pod.command(pod.expanded("command")))
        finally:
            pod.remove()

    def create_secrets(self) -> None:
        page = (ROOT / "src/docs/operate/kubernetes.md").read_text()
        run("bash", "-ec", page.split("```sh")[1].split("kubectl")[0])
        run("install", "-Dt", "raftcache-password", "password")
        for key, file in ("ca.crt", "ca.crt"), ("tls.crt", "node.crt"), ("tls.key", "node.key"):
            run("install", "-D", f"certs/{file}", f"cache-tls/{key}")

    def apply(self, *values: str) -> None:
        """Creates and deletes pods like a StatefulSet, and waits for nothing."""
        self.objects = render(*values, chart=self.chart)
        templates = {}
        for it in self.of_kind("StatefulSet"):
            spec = it["spec"]
            labels = spec["template"]["metadata"]["labels"].items()
            self.assertEqual(spec["podManagementPolicy"], "Parallel")
            for service in self.of_kind("Service"):
                self.assertLessEqual(service["spec"]["selector"].items(), labels)
            for kind in "StatefulSet", "PodDisruptionBudget":
                selectors = [it["spec"]["selector"]["matchLabels"] for it in self.of_kind(kind)]
                self.assertEqual(sum(it.items() <= labels for it in selectors), 1)
            service = self.objects[f"Service/{spec['serviceName']}"]
            self.assertTrue(service["spec"]["publishNotReadyAddresses"])
            for number in range(spec["replicas"]):
                templates[f"{it['metadata']['name']}-{number}"] = spec["template"]["spec"]
        for name in set(self.pods) - set(templates):
            self.pods.pop(name).remove()
        new = {name: Pod(name, it) for name, it in templates.items() if name not in self.pods}
        self.pods |= new
        for pod in new.values():
            if "command" in pod.spec:
                pod.run(pod.expanded("command"))
            else:
                pod.start(pod.expanded("args"))
        # As in Kubernetes, a name resolves only after its pod has started.
        domain = f"{spec['serviceName']}.default.svc.cluster.local"
        self.publish({f"{name}.{domain}": pod for name, pod in self.pods.items()})

    def settle(self, *values: str) -> None:
        self.apply(*values)
        for job in self.of_kind("Job"):
            wait_for("the job", partial(self.run_job, job))
        kinds = "startup", "liveness", "readiness"
        wait_for(
            "ready pods", lambda: all(it.probe(kind) for it in self.pods.values() for kind in kinds)
        )
        for _, group in itertools.groupby(sorted(self.pods), lambda name: name.rpartition("-")[0]):
            names = list(group)
            self.assert_voters(self.pods[names[0]], names)

    def status(self) -> str:
        return run(*self.pods["cache-0"].command(["sh", "-c", "cachecli status 2>&1"]))

    def assert_clean_status(self) -> None:
        wait_for_clean_status(self.status)

    def update(self, *values: str) -> None:
        """Replaces one pod after the other as soon as the last is ready. Each write has to succeed."""
        for name in sorted(self.pods, reverse=True):
            self.pods.pop(name).remove()
            next(iter(self.pods.values())).exec(f"cachecli set {name} gone --addr 127.0.0.1")
            self.settle(*values)

    def test_the_objects_fit_the_schema(self) -> None:
        everything = (
            "tls.secret=t,backup.claim=b,spread=preferred,storage.class=c,settings.CACHED_USER=u"
        )
        own = "labels.team=a,uid=7,service.type=NodePort,fullnameOverride=b,backup.place=s3:b"
        for values in (
            "replicas=3",
            "passwordSecret=,backup.claim=b",
            f"{everything},shards=3",
            f"{everything},shards=2,tls.clientSecret=c",
            f"{own},maintenance=true,global.any=1,enabled=true",
            f"{own},serviceAccountName=s,backup.keepAtLeast=3,backup.timeoutSeconds=60",
        ):
            render(values)
            run("kubernetes-validate", "--strict", "rendered.yaml")
            self.assertNotIn("helm.sh/hook", Path("rendered.yaml").read_text())
        for wrong in "replicas=2", "image=", "spread=no", "tls.clients=no", "settings.LISTEN=x":
            self.assertRaisesRegex(AssertionError, "Error: ", render, wrong)
        for wrong in "image.tag=1", "tls.peers=only", f"fullnameOverride={'a' * 46},shards=2":
            self.assertRaisesRegex(AssertionError, "Error: ", render, wrong)

    def test_an_unknown_value_fails_an_install_but_no_upgrade(self) -> None:
        install = partial(render, *start_api(self, []))
        self.assertRaisesRegex(AssertionError, "unknown: tls.secretName", install, "tls.secretName=t")
        self.assertEqual(install("tls.secretName=t", "--is-upgrade"), render())

    def test_without_a_cluster_a_release_does_not_count_as_new(self) -> None:
        self.assertEqual(render("tls.secretName=t"), render())
        self.assertIn("Service/1cache", render(release="1cache"))

    def test_a_release_has_a_name_that_kubernetes_accepts(self) -> None:
        install = partial(render, *start_api(self, []))
        for name in "1cache", "cache.eu", "123":
            self.assertRaisesRegex(AssertionError, "begin with a letter", install, release=name)
            self.assertIn("Service/cache", install("fullnameOverride=cache", release=name))
        self.assertRaisesRegex(AssertionError, "more than 52", render, release="a" * 53)
        # Without quotes, YAML would read these names as a boolean and as no value.
        for name in "on", "null":
            objects = render("serviceMonitor.enabled=true", release=name).values()
            self.assertEqual({it["metadata"]["name"] for it in objects}, {name, f"{name}-nodes"})

    def test_both_services_get_the_sentinel_port(self) -> None:
        objects = render("sentinelPort=26379")
        for name in "Service/cache", "Service/cache-nodes":
            self.assertIn(26379, [port["port"] for port in objects[name]["spec"]["ports"]])

    def test_all_pods_get_the_service_account(self) -> None:
        values = "serviceAccountName=own,shards=2,backup.claim=b"
        objects = render(values, "maintenance=true") | render(values)
        objects["CronJob/cache-backup"] = objects["CronJob/cache-backup"]["spec"]["jobTemplate"]
        pods = [it["spec"].get("template", it)["spec"] for it in objects.values()]
        accounts = [pod.get("serviceAccountName") for pod in pods if "containers" in pod]
        self.assertEqual(accounts, ["own"] * 5)

    def test_a_backup_is_stopped_after_its_timeout_and_never_before(self) -> None:
        for schedule, timeout, policy in (
            ("15 3 * * *", 43200, "Replace"),
            ("@weekly", 60, "Replace"),
            ("15 3 * * *", 2000000, "Forbid"),
            ("15 3-4 * * *", 43200, "Forbid"),
            ("@hourly", 43200, "Forbid"),
        ):
            values = f"backup.claim=b,backup.schedule={schedule},backup.timeoutSeconds={timeout}"
            spec = render(values)["CronJob/cache-backup"]["spec"]
            self.assertEqual(spec["jobTemplate"]["spec"]["activeDeadlineSeconds"], timeout)
            self.assertEqual(spec["concurrencyPolicy"], policy, values)

    def test_the_number_of_kept_backups_is_passed_only_if_it_is_set(self) -> None:
        self.assertNotIn("--keep-at-least", str(render("backup.place=s3:b")))
        self.assertIn("--keep-at-least=3", str(render("backup.place=s3:b,backup.keepAtLeast=3")))

    def test_the_released_chart_is_upgraded_with_its_values_and_its_image(self) -> None:
        self.create_secrets()
        values = "tls.secret=cache-tls,backup.claim=backups"
        self.chart = released_chart()
        self.settle(values, f"image={RELEASED_IMAGE}")
        self.pods["cache-0"].exec("cachecli seed --keys 100")
        before = self.objects

        # With --reuse-values, Helm takes the defaults of the old chart.
        defaults = Path("chart/values.yaml").read_text()
        shutil.copytree(DIST / "chart", "chart", dirs_exist_ok=True)
        Path("chart/values.yaml").write_text(defaults)
        self.update(values, f"image={RELEASED_IMAGE}", "--is-upgrade")
        self.assertEqual(self.objects.keys(), before.keys())
        for name, field in itertools.product(before, ("selector", "volumeClaimTemplates")):
            self.assertEqual(self.objects[name]["spec"].get(field), before[name]["spec"].get(field))
        job = self.objects["CronJob/cache-backup"]["spec"]["jobTemplate"]
        self.assertEqual(job["spec"]["activeDeadlineSeconds"], 12 * 3600)
        self.run_job(job)
        self.update(values, "--is-upgrade")
        self.pods["cache-0"].exec("cachecli upgrade")
        self.pods["cache-0"].exec("cachecli read --keys 100")
        self.assert_clean_status()

    def test_a_new_pod_is_ready_only_once_every_living_voter_reaches_it(self) -> None:
        self.settle("passwordSecret=")
        self.pods["cache-0"].exec("cachecli transfer cache-1")
        self.pods.pop("cache-2").remove()
        self.pods["cache-0"].machine.sh(f"""
            ip route add blackhole 10.0.0.0/25; ip route add blackhole 10.0.0.128/25
            ip route add {self.pods["cache-1"].machine.address} dev eth0
            ip route add 10.0.0.254 dev eth0""")
        self.apply("passwordSecret=")
        new = self.pods["cache-2"]
        wait_for("a pod that serves", lambda: new.exec("cachecli ping --addr 127.0.0.1"))
        wait_for(
            "the warning",
            lambda: "can't connect" in new.exec("cachecli status --addr 127.0.0.1"),
        )
        self.assertEqual([it.probe("readiness") for it in self.pods.values()], [True, True, False])
        self.pods["cache-0"].machine.sh("ip route flush type blackhole")
        wait_for("a ready pod", lambda: new.probe("readiness"))

    def test_a_cluster_is_restored_and_recovered_in_maintenance(self) -> None:
        self.create_secrets()
        bucket = start_s3(self)
        run("install", "-Dt", "raftcache-rclone", "rclone.conf")
        values = "tls.secret=cache-tls,tls.peers=only,backup.place=s3:bucket/cache"
        self.settle(values)
        self.pods["cache-0"].exec("cachecli seed --keys 100")
        self.run_job(self.objects["CronJob/cache-backup"]["spec"]["jobTemplate"])
        [backup] = bucket.glob("cache/*/*/first.backup")

        def repair(line: str, at: str, emptied: list[str]) -> None:
            self.remove_pods()
            for name in emptied:
                shutil.rmtree(f"data-{name}")
            self.apply(values, "maintenance=true")
            backups = Pod("cache-backups", self.objects["Pod/cache-backups"]["spec"])
            fetch = backups.command(["rclone", "cat", f"s3:{backup.relative_to(bucket.parent)}"])
            command = shlex.join(self.pods[at].command(line.split()))
            try:
                run("sh", "-c", f"{shlex.join(fetch)} | {command}")
            finally:
                backups.remove()
                self.remove_pods()
            self.settle(values)
            self.pods["cache-2"].exec("cachecli read --keys 100")

        with self.assertRaisesRegex(AssertionError, "name an empty directory"):
            repair("cached restore -", at="cache-0", emptied=[])
        repair("cached restore -", at="cache-0", emptied=["cache-0", "cache-1", "cache-2"])
        self.assert_clean_status()
        repair("cached recover --unsafe-new-cluster", at="cache-1", emptied=["cache-0", "cache-2"])
        # The procedure ends with deleting the old files, of which the status has a notice.
        wait_for("the notice", lambda: "keeps an old copy" in self.status())
        shutil.rmtree("data-cache-1/old-1")
        self.assert_clean_status()

    def test_growing_to_five_restarts_no_pod(self) -> None:
        three, five = (render(f"replicas={count}")["StatefulSet/cache"]["spec"] for count in (3, 5))
        self.assertEqual(three["template"], five["template"])

    def test_a_pod_without_a_majority_is_alive_but_not_ready(self) -> None:
        self.settle("passwordSecret=")
        for name in "cache-1", "cache-2":
            self.pods.pop(name).remove()
        wait_for("a pod that isn't ready", lambda: not self.pods["cache-0"].probe("readiness"))
        self.assertTrue(self.pods["cache-0"].probe("liveness"))
        self.settle("passwordSecret=")

    def test_a_cluster_with_authentication_grows_and_shrinks(self) -> None:
        self.create_secrets()
        values = "tls.secret=cache-tls,backup.claim=backups"
        self.settle(values)
        first = self.pods["cache-0"]
        first.exec("cachecli tls require")
        first.exec("cachecli seed --keys 100")
        with self.assertRaisesRegex(AssertionError, "exit code 4"):
            first.exec("env -u CACHED_PASSWORD_FILE cachecli get greeting")

        for count in 4, 5:
            self.settle(values, f"replicas={count}")
            self.assert_clean_status()
        # The first node to leave is the leader.
        first.exec("cachecli transfer cache-4")
        for count in 4, 3:
            first.exec(f"cachecli leave cache-{count}")
            wait_for("the end of the removed node", self.pods[f"cache-{count}"].has_ended)
            self.settle(values, f"replicas={count}")
            self.assert_clean_status()

        # With its old volume, a removed node stays out.
        self.apply(values, "replicas=4")
        removed = self.pods["cache-3"]
        wait_for(
            "the end of the removed node", lambda: removed.probe("readiness") or removed.has_ended()
        )
        self.assertFalse(removed.probe("readiness"))
        self.settle(values)
        shutil.rmtree("data-cache-3")
        self.settle(values, "replicas=4")

        # All pods come back at new addresses.
        self.remove_pods()
        self.settle(values, "replicas=4")
        self.pods["cache-3"].exec("cachecli read --keys 100 --addr 127.0.0.1")

        self.run_job(self.objects["CronJob/cache-backup"]["spec"]["jobTemplate"])
        [backup] = Path("backups").glob("cache-???.backup")
        self.assertIn("100 keys", run("cachecli", "backup", "--check", backup))
        self.assert_clean_status()

    def test_client_certificates_need_tls_and_a_closed_port_for_nodes(self) -> None:
        for wrong in "tls.secret=", "tls.clients=optional", "passwordSecret=":
            values = "tls.secret=t,tls.clientSecret=c", wrong
            self.assertRaisesRegex(AssertionError, "tls.clientSecret needs", render, *values)
        render("tls.secret=t,tls.clientSecret=c,passwordSecret=,tls.peers=only")

    def test_probes_and_jobs_work_once_clients_need_a_certificate_of_another_ca(self) -> None:
        self.create_secrets()
        run("cachecli", "cert", "--client", "chart", "--dir", "clients")
        for key, file in ("ca.crt", "ca.crt"), ("tls.crt", "chart.crt"), ("tls.key", "chart.key"):
            run("install", "-D", f"clients/{file}", f"cache-client/{key}")
        values = "tls.secret=cache-tls,backup.claim=backups"
        self.settle(values)
        self.pods["cache-0"].exec("cachecli seed --keys 100")

        # Each pod is replaced in turn. Those that are left have no client certificate.
        values += ",tls.clientSecret=cache-client"
        for name in sorted(self.pods, reverse=True):
            self.pods.pop(name).remove()
            self.apply(values)
            wait_for("a ready pod", partial(self.pods[name].probe, "readiness"))
        self.settle(values, "shards=2")
        first = self.pods["cache-0"]
        first.exec("cachecli read --keys 100")
        first.exec("cachecli can-stop cache-2 --wait 1m")
        self.assert_clean_status()
        with self.assertRaisesRegex(AssertionError, "exit code [34]"):
            first.exec("env -u CACHECLI_TLS_CERT -u CACHECLI_TLS_KEY cachecli get greeting")

        self.run_job(self.objects["CronJob/cache-backup"]["spec"]["jobTemplate"])
        self.assertEqual(len(list(Path("backups").glob("cache-???.shards/*"))), 2)

    def test_a_cluster_with_authentication_gains_and_loses_shards(self) -> None:
        self.create_secrets()
        values = "tls.secret=cache-tls,backup.claim=backups"
        self.settle(values)
        first, before = self.pods["cache-0"], self.objects["StatefulSet/cache"]
        first.exec("cachecli tls require")
        first.exec("cachecli seed --keys 100")

        self.apply(values, "shards=3")
        self.assertEqual(self.objects["StatefulSet/cache"], before)
        new = self.pods["cache-shard3-0"]
        wait_for("the new shard's leader", lambda: new.exec("cachecli status"))
        self.assertEqual((new.probe("liveness"), new.probe("readiness")), (True, False))
        self.settle(values, "shards=3")
        new.exec("cachecli read --keys 100")
        self.assert_clean_status()

        first.exec("cachecli shards remove shard3")
        wait_for("a pod that isn't ready", lambda: not new.probe("readiness"))
        # The other pods come back at new addresses.
        self.remove_pods()
        self.settle(values, "shards=2")
        self.pods["cache-shard2-0"].exec("cachecli read --keys 100")
        self.assert_clean_status()

        # The second backup replaces the first, as it does after a week.
        for _ in range(2):
            self.run_job(self.objects["CronJob/cache-backup"]["spec"]["jobTemplate"])
        self.assertEqual(len(list(Path("backups").glob("cache-???.shards/*"))), 2)


def fewest_pods_up(ready: tuple[bool, ...]) -> int:
    """Follows the controller through an update in which each new pod becomes ready."""
    is_up = list(ready)
    fewest = len(ready)
    for number in reversed(range(len(ready))):
        if is_up[number]:
            fewest = min(fewest, sum(is_up) - 1)
        is_up[number] = True
    return fewest


class Majority(Network):
    """Asks the chart whether it would upgrade a release whose pods are in a given state."""

    def setUp(self) -> None:
        super().setUp()
        self.objects: list[Object] = []
        self.flags = start_api(self, self.objects)

    def install(self, *values: str, down: str, chart: Path = DIST / "chart") -> dict[str, Object]:
        """Returns the StatefulSets and pods by name. All pods are ready but those that `down` names."""
        self.values = values
        objects = {}
        for it in render(*values, chart=chart).values():
            if it["kind"] != "StatefulSet":
                continue
            objects[it["metadata"]["name"]] = it
            for number in range(it["spec"]["replicas"]):
                name = f"{it['metadata']['name']}-{number}"
                conditions = [
                    {"type": "PodScheduled", "status": "True"},
                    {"type": "Ready", "status": str(name not in down.split())},
                ]
                objects[name] = {
                    "apiVersion": "v1",
                    "kind": "Pod",
                    "metadata": {"name": name},
                    "status": {"conditions": conditions},
                }
        self.objects[:] = objects.values()
        return objects

    def is_refused(self, *changes: str) -> bool:
        try:
            render(*self.values, *changes, *self.flags, "--is-upgrade")
        except AssertionError as error:
            self.assertIn("would take away the majority", str(error))
            return True
        return False

    def test_an_update_is_refused_exactly_if_it_would_take_away_the_majority(self) -> None:
        for count in 3, 4, 5:
            for ready in itertools.product((True, False), repeat=count):
                down = " ".join(f"cache-{number}" for number in range(count) if not ready[number])
                self.install(f"replicas={count}", down=down)
                keeps_majority = fewest_pods_up(ready) > count // 2
                self.assertEqual(self.is_refused("image=new"), not keeps_majority, ready)

    def test_a_pod_is_down_if_it_is_absent_pending_or_being_deleted(self) -> None:
        self.objects.remove(self.install(down="")["cache-0"])
        self.assertTrue(self.is_refused("image=new"))
        self.install(down="")["cache-0"]["status"] = {"phase": "Pending"}
        self.assertTrue(self.is_refused("image=new"))
        self.install(down="")["cache-0"]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
        self.assertTrue(self.is_refused("image=new"))

    def test_each_shard_has_its_own_majority(self) -> None:
        self.install("shards=2", down="cache-2 cache-shard2-2")
        self.assertFalse(self.is_refused("image=new"))
        self.install("shards=2", down="cache-shard2-1")
        self.assertTrue(self.is_refused("image=new"))
        self.assertFalse(self.is_refused("image=new,shards=1"))

    def test_the_recipes_of_the_manual_pass_while_a_pod_is_down(self) -> None:
        self.install(down="cache-0")
        for change in "maintenance=true", "replicas=4", "shards=2", "backup.place=s3:b":
            self.assertFalse(self.is_refused(change), change)
        self.install("maintenance=true", down="cache-0 cache-1 cache-2")
        self.assertFalse(self.is_refused("maintenance=false"))
        # The last pod is down because its node has left. From six to five, `--join` changes.
        for count in 3, 5:
            self.install(f"replicas={count + 1}", down=f"cache-0 cache-{count}")
            self.assertFalse(self.is_refused(f"replicas={count}"))

    def test_shrinking_hides_no_update(self) -> None:
        objects = self.install("replicas=4", down="cache-0 cache-3")
        self.assertTrue(self.is_refused("replicas=3,image=new"))
        objects["cache"]["status"] = {"currentRevision": "old", "updateRevision": "new"}
        self.assertTrue(self.is_refused("replicas=3"))
        self.assertFalse(self.is_refused())

    def test_one_or_two_pods_pass(self) -> None:
        for count in 1, 2:
            self.install(f"replicas={count}", "--skip-schema-validation", down="")
            self.assertFalse(self.is_refused("image=new"))

    def test_the_override_counts_only_for_its_revision(self) -> None:
        self.install(down="cache-0")
        self.assertFalse(self.is_refused("image=new,allowOutageInRevision=1"))
        self.assertTrue(self.is_refused("image=new,allowOutageInRevision=2"))

    def test_an_upgrade_from_the_released_chart_is_checked(self) -> None:
        self.install(down="", chart=released_chart())
        self.assertFalse(self.is_refused("image=new"))
        self.install(down="cache-0", chart=released_chart())
        self.assertTrue(self.is_refused("image=new"))


class Compose(Cluster):
    def test_the_services_bootstrap_a_cluster(self) -> None:
        services = yaml.safe_load(run("docker-compose", "--file", DIST / "compose.yaml", "config"))[
            "services"
        ]
        containers = {}
        for name, service in services.items():
            self.assertTrue(
                Path(service["build"]["context"], service["build"]["dockerfile"]).is_file()
            )
            containers[name] = Container(
                service["environment"], {IMAGE["VOLUME"]: self.work / name}
            )
            self.addCleanup(containers[name].remove)
            [volume] = service["volumes"]
            self.assertEqual((volume["source"], volume["target"]), (name, IMAGE["VOLUME"]))
            containers[name].start(service["command"])
        self.publish(containers)
        checks = [
            it.command(services[name]["healthcheck"]["test"][1:]) for name, it in containers.items()
        ]
        wait_for("healthy containers", lambda: all(run(*check) for check in checks))
        self.assert_voters(containers["a"], ["a", "b", "c"])


unittest.main(buffer=True)
