#!/usr/bin/env python3
"""Checks the chart without running a pod. Needs Helm, and the programs of control_plane.py."""

import base64
import json
import re
import shutil
import subprocess
import unittest
from contextlib import ExitStack
from pathlib import Path

from control_plane import ControlPlane, Object, until

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "docs/deploy/chart"
IMAGE = {"image": {"repository": "registry.example/shop", "tag": "1"}}
SECRET = "0123456789abcdef" * 4
EVERYTHING = {
    "image": {"repository": "registry.example/shop", "tag": 20270103, "pullPolicy": "Always"},
    "imagePullSecrets": [{"name": "registry"}],
    "args": ["--verbose"],
    "ports": {"grpc-api": 9090},
    "cluster": {"name": "staging", "lease": "former", "recoverAfterSeconds": False},
    "secret": {"keys": {"accepted": "a", "clients": "c", "adminPassword": "p"}},
    "env": [{"name": "RUST_LOG", "value": "info"}],
    "envFrom": [{"configMapRef": {"name": "settings"}}],
    "serviceAccount": {"name": "runner", "automount": False, "annotations": {"team": "tea"}},
    "podAnnotations": {"team": "tea"},
    "podLabels": {"team": "tea"},
    "service": {"annotations": {"team": "tea"}},
    "ingress": {"enabled": True, "className": "nginx", "tls": [{"secretName": "tls"}]},
    "networkPolicy": {"probesFrom": [], "membersFrom": [{"ipBlock": {"cidr": "10.1.0.0/16"}}]},
    "autoscaling": {"enabled": True, "targetMemoryUtilizationPercentage": 70},
    "strategy": {"type": "Recreate"},
    "volumes": [{"name": "cache", "emptyDir": {}}],
    "volumeMounts": [{"name": "cache", "mountPath": "/cache"}],
    "nodeSelector": {"pool": "general"},
    "tolerations": [{"key": "spot", "operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
    "priorityClassName": "high",
}
ROUTE = {"httpRoute": {"enabled": True}}


class Chart(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cleanup = ExitStack()
        cls.addClassCleanup(cleanup.close)
        cls.plane = ControlPlane(cleanup)
        until("the namespace", lambda: cls.plane.kubectl("get", "ns", "default").returncode == 0)

    def test_the_linter_accepts_it(self) -> None:
        for values in {}, IMAGE, EVERYTHING | ROUTE:
            result = self.helm(["lint", "--strict"], values)
            self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def test_it_renders_the_same_each_time(self) -> None:
        for values in IMAGE, EVERYTHING | ROUTE:
            self.assertEqual(len({self.render(values) for _ in range(5)}), 1)

    def test_the_manifest_is_generated_from_it(self) -> None:
        generated = self.plane.run(str(ROOT / "tools/render-manifest.sh"))
        self.assertEqual(generated.returncode, 0, generated.stderr)
        remedy = "run: tools/render-manifest.sh >docs/deploy/anchored.yaml"
        self.assertEqual((CHART.parent / "anchored.yaml").read_text(), generated.stdout, remedy)

    def test_one_value_renames_every_object(self) -> None:
        for values, name in [
            ({}, "shop"),
            ({"nameOverride": "billing"}, "shop-billing"),
            ({"fullnameOverride": "billing"}, "billing"),
        ]:
            objects = self.objects(IMAGE | values)
            names = {item["metadata"]["name"] for item in objects.values()}
            self.assertEqual(names, {name, f"{name}-anchor"})
            self.assertEqual(objects["Role"]["rules"][0]["resourceNames"], [name])
            self.assertEqual(objects["RoleBinding"]["subjects"][0]["name"], name)
            self.assertEqual(variables(objects)["LEASE"], name)
            self.assertEqual(pod(objects)["volumes"][1]["secret"]["secretName"], name)

    def test_each_lease_has_another_immutable_selector(self) -> None:
        selectors = set()
        for lease in "", "shop", "first", "second":
            deployment = self.objects(IMAGE | {"cluster": {"lease": lease}})["Deployment"]
            selectors.add(json.dumps(deployment["spec"]["selector"]))
        self.assertEqual(len(selectors), 3)

    def test_one_value_moves_a_port(self) -> None:
        original = self.render(IMAGE)
        for name, port in ("http", "8000"), ("probes", "8080"), ("members", "7001"):
            # The variable, the container and the network policy.
            self.assertEqual(original.count(port), 3)
            moved = self.render(IMAGE | {"ports": {name: 9999}})
            self.assertEqual(moved, original.replace(port, "9999"))

    def test_the_values_reach_their_objects(self) -> None:
        objects = self.objects(EVERYTHING)
        spec = pod(objects)
        [container] = spec["containers"]
        self.assertEqual(container["image"], "registry.example/shop:20270103")
        for key in "imagePullSecrets", "nodeSelector", "tolerations", "affinity":
            self.assertEqual(spec[key], EVERYTHING[key])
        for key in "args", "envFrom":
            self.assertEqual(container[key], EVERYTHING[key])
        expected = {
            "LEASE": "former",
            "CLUSTER_NAME": "staging",
            "RECOVER_AFTER_SECONDS": "off",
            "PORT_GRPC_API": "9090",
            "SECRET_FILE": "/secret/secret",
            "ACCEPT_SECRET_FILE": "/secret/a",
            "CLIENT_SECRET_FILE": "/secret/c",
            "ADMIN_PASSWORD_FILE": "/secret/p",
            "RUST_LOG": "info",
        }
        self.assertEqual({name: variables(objects)[name] for name in expected}, expected)
        self.assertEqual(objects["Role"]["rules"][0]["resourceNames"], ["former"])
        secret = self.objects(IMAGE | {"secret": {"value": SECRET}})["Secret"]
        self.assertEqual(base64.b64decode(secret["data"]["secret"]).decode(), SECRET)
        self.assertEqual(spec["serviceAccountName"], "runner")
        self.assertTrue(spec["automountServiceAccountToken"])
        self.assertLessEqual({"HorizontalPodAutoscaler", "Ingress"}, objects.keys())
        self.assertIn('{ name: "shop", port: 80 }', self.render(IMAGE | ROUTE))
        # Argo CD would undo each step of the autoscaler.
        self.assertNotIn("replicas:", self.render(EVERYTHING))

    def test_an_outage_of_a_minute_is_outlasted_by_default(self) -> None:
        self.assertEqual(variables(self.objects(IMAGE))["OUTLAST_OUTAGE_SECONDS"], "60")
        for seconds in 0, 300:
            objects = self.objects(IMAGE | {"cluster": {"outlastOutageSeconds": seconds}})
            self.assertEqual(variables(objects)["OUTLAST_OUTAGE_SECONDS"], str(seconds))

    def test_the_flags_of_an_upgrade_decide_whether_a_new_default_applies(self) -> None:
        """Checks the table in docs/upgrading.md, "From 0.8 to 0.9"."""
        former = shutil.copytree(CHART, self.plane.directory / "former")
        defaults = former / "values.yaml"
        defaults.write_text(re.sub(r"(outlastOutageSeconds:) \d+", r"\1 300", defaults.read_text()))
        image = "--set=image.repository=shop,image.tag=1"
        own_value = "--set=cluster.outlastOutageSeconds=120"

        def run(*command: str) -> str:
            result = self.plane.run(*command)
            self.assertEqual(result.returncode, 0, result.stderr)
            return result.stdout

        def upgraded(release: str, flags: list[str]) -> str:
            manifest = run("helm", "upgrade", release, str(CHART), "--dry-run=server", *flags)
            [seconds] = re.findall(r'OUTLAST_OUTAGE_SECONDS, value: "(\d+)"', manifest)
            return seconds

        run("helm", "install", "unset", str(former), image)
        run("helm", "install", "set", str(former), image, own_value)
        for flags, expected in [
            ([], ("60", "120")),
            (["--reset-then-reuse-values", image], ("60", "120")),
            (["--reuse-values", image], ("300", "120")),
            (["--reuse-values", "--set=cluster.outlastOutageSeconds=60"], ("60", "60")),
            (["--reset-values", image], ("60", "60")),
            ([image], ("60", "60")),
        ]:
            with self.subTest(flags):
                self.assertEqual((upgraded("unset", flags), upgraded("set", flags)), expected)

    def test_only_the_ports_of_the_application_are_open_to_all(self) -> None:
        for values, expected in (IMAGE, {8000}), (EVERYTHING, {8000, 9090}):
            objects = self.objects(values)
            rules = objects["NetworkPolicy"]["spec"]["ingress"]
            opened = {rule["ports"][0]["port"] for rule in rules if not rule.get("from")}
            self.assertEqual(opened, expected)
            targets = {port["targetPort"] for port in objects["Service"]["spec"]["ports"]}
            self.assertTrue(targets.isdisjoint({"probes", "members"}), targets)

    def test_invalid_values_are_refused_by_name(self) -> None:
        for values, expected in [
            ({"image": {"tag": "1"}}, "image.repository must be set"),
            ({"image": {"repository": "shop"}}, "image.tag must be set"),
            ({"image": {"repository": "shop", "tag": 1.1}}, "/image/tag"),
            # The values of the chart that the manual of 0.7 has made.
            ({"image": "shop:1"}, "/image"),
            ({"replicas": 3}, "'replicas' not allowed"),
            ({"ports": {"http": 65536}}, "/ports/http"),
            ({"ports": {"http": 8080}}, "ports.http and ports.probes are both 8080"),
            ({"cluster": {"recoverAfterSeconds": 19}}, "/cluster/recoverAfterSeconds"),
            ({"secret": {"value": "short"}}, "secret.value has 5 characters"),
            ({"secret": {"value": SECRET, "keys": {"clients": "c"}}}, "secret.keys.clients is"),
            ({"env": [{"name": "SECRET_FILE", "value": "off"}]}, "env must not have SECRET_FILE"),
            ({"ports": {"web": 80}}, "ports.web and service.port are both 80"),
            ({"serviceAccount": {"name": "default"}}, 'must not be "default"'),
            ({"secret": {"keys": {"members": ""}}}, "/secret/keys/members"),
            ({"secret": {"keys": {"members": None}}}, "members"),
            ({"shutdownDelaySeconds": 90}, "less than terminationGracePeriodSeconds (90)"),
            ({"serviceAccount": {"create": False}}, "serviceAccount.name must be set"),
            ({"podLabels": {"app": "other"}}, 'must not have the label "app"'),
            ({"fullnameOverride": "a" * 64}, "at most 63"),
        ]:
            with self.subTest(values):
                result = self.helm(["template", "shop"], IMAGE | values)
                self.assertNotEqual(result.returncode, 0)
                self.assertIn(expected, result.stderr)

    def helm(self, command: list[str], values: Object) -> subprocess.CompletedProcess[str]:
        file = self.plane.directory / "values.json"
        file.write_text(json.dumps(values))
        return self.plane.run("helm", *command, str(CHART), "--values", str(file))

    def render(self, values: Object) -> str:
        result = self.helm(["template", "shop"], values)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def objects(self, values: Object) -> dict[str, Object]:
        """Returns the objects by their kinds, as the API server accepts them."""
        file = self.plane.directory / "manifest.yaml"
        file.write_text(self.render(values))
        options = "--dry-run=server --validate=strict --warnings-as-errors --output=json"
        result = self.plane.kubectl("apply", "-f", str(file), *options.split())
        self.assertEqual(result.returncode, 0, result.stderr)
        return {item["kind"]: item for item in json.loads(result.stdout)["items"]}


def pod(objects: dict[str, Object]) -> Object:
    return objects["Deployment"]["spec"]["template"]["spec"]


def variables(objects: dict[str, Object]) -> dict[str, str | None]:
    return {entry["name"]: entry.get("value") for entry in pod(objects)["containers"][0]["env"]}


if __name__ == "__main__":
    unittest.main()
