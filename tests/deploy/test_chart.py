#!/usr/bin/env python3
"""Checks the chart without running a pod.

Needs Helm, promtool, and the programs of control_plane.py.
"""

import base64
import json
import re
import shutil
import subprocess
import unittest
from contextlib import ExitStack
from pathlib import Path

from control_plane import ControlPlane, Object, until
from deployment import released_chart

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "docs/deploy/chart"
IMAGE = {"image": {"repository": "registry.example/shop", "tag": "1"}}
SECRET = "0123456789abcdef" * 4
EVERYTHING = {
    "image": {"repository": "registry.example/shop", "tag": "20270103", "pullPolicy": "Always"},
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
DIGEST = "sha256:" + SECRET
HEADER = r'(?m)^apiVersion: (\S+)\nkind: (\w+)\nmetadata:\n  name: "?([^"\n]+)'
GRACE = "terminationGracePeriodSeconds"
SYNC = "argocd.argoproj.io/sync-options"
ALIVE = {"httpGet": {"path": "/alive", "port": "probes"}}
READY = {"httpGet": {"path": "/ready", "port": "probes"}}
PATIENT = {"failureThreshold": 16}
DISK = {"resources": {"limits": {"ephemeral-storage": "2Gi"}}}
TOOL = {"name": "tool", "image": "tool:1"}
USUAL = {
    "image": {"repository": "shop", "tag": "1", "digest": DIGEST},
    "commonLabels": {"team": "tea", "tier": "common"},
    "podLabels": {"tier": "pod"},
    "commonAnnotations": {"owner": "tea", SYNC: "Validate=false"},
    "deploymentAnnotations": {"reload": "yes"},
    "minReadySeconds": 5,
    "progressDeadlineSeconds": 900,
    "revisionHistoryLimit": 0,
    "initContainers": [TOOL],
    "sidecars": [{"name": "proxy", "image": "proxy:1"}],
    "startupProbe": READY | PATIENT,
    "dataVolume": {"medium": "Memory", "sizeLimit": "512Mi"},
    "resources": {"limits": {"memory": "1G"}},
    "secret": {"value": SECRET},
    "ingress": {"enabled": True},
    "service": {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.1.0.0/16"]},
    "autoscaling": {"enabled": True, "behavior": {"scaleDown": {"selectPolicy": "Disabled"}}},
    "networkPolicy": {
        "extraIngress": [{"ports": [{"port": 15008}]}],
        "egress": {"enabled": True},
        "extraEgress": [{"ports": [{"port": 5432}]}],
    },
    "runtimeClassName": "sandboxed",
    "schedulerName": "other",
    "dnsPolicy": "Default",
    "dnsConfig": {"searches": ["example"]},
    "hostAliases": [{"ip": "10.1.0.1", "hostnames": ["database"]}],
}
MONITORING = {
    "podMonitor": {"enabled": True, "labels": {"release": "prometheus"}, "interval": "15s"},
    "prometheusRule": {"enabled": True},
}


class Chart(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cleanup = ExitStack()
        cls.addClassCleanup(cleanup.close)
        cls.plane = ControlPlane(cleanup)
        until("the namespace", lambda: cls.plane.kubectl("get", "ns", "default").returncode == 0)

    def test_the_linter_accepts_it(self) -> None:
        for values in {}, IMAGE, EVERYTHING | ROUTE, USUAL | MONITORING:
            result = self.helm(["lint", "--strict"], values)
            self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def test_it_renders_the_same_each_time(self) -> None:
        for values in IMAGE, EVERYTHING | ROUTE, USUAL | MONITORING:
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
            self.assertEqual(names, {name, f"{name}-anchor", f"{name}-mode"})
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
        """An upgrade with `--reuse-values` keeps the defaults of the former chart."""
        former = shutil.copytree(CHART, self.plane.directory / "former")
        defaults = former / "values.yaml"
        defaults.write_text(re.sub(r"(outlastOutageSeconds:) \d+", r"\1 300", defaults.read_text()))
        image = "--set-string=image.repository=shop,image.tag=1"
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
            ({"image": {"repository": "shop", "tag": 2.0}}, "was read as the number 2"),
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
            ({"image": {"repository": "shop", "tag": 1234e56}}, "put the tag in quotes"),
            ({"image": {"repository": "shop", "digest": "latest"}}, "/image/digest"),
            ({"autoscaling": {"enabled": True, "minReplicas": 11}}, "maxReplicas (10)"),
            ({"commonLabels": {"app.kubernetes.io/name": "a"}}, "commonLabels must not have"),
            ({"commonAnnotations": {"helm.sh/hook": "pre-upgrade"}}, "delete the Deployment"),
            ({"deploymentAnnotations": {SYNC: "Force=true,Replace=true"}}, "delete the Deployment"),
            ({"minReadySeconds": 600}, "less than progressDeadlineSeconds (600)"),
            ({"initContainers": [TOOL], "sidecars": [TOOL]}, "another container of the pod"),
            ({"sidecars": [TOOL | {"volumeMounts": [{"name": "data"}]}]}, "with readOnly"),
            ({"startupProbe": READY | {"failureThreshold": 15}}, "140 s, but a start can take 142"),
            ({"startupProbe": READY, "cluster": {"recoverAfterSeconds": "off"}}, "can take 40 s"),
            ({"startupProbe": ALIVE}, "gives up after 20 s"),
            ({"startupProbe": {"tcpSocket": {"port": "probes"}}}, "gives up after 20 s"),
            ({"startupProbe": ALIVE | PATIENT | {GRACE: 11}}, "a restart can discard the tree"),
            ({"dataVolume": {"sizeLimit": "3Gi"}} | DISK, "at least dataVolume.sizeLimit (3Gi)"),
            ({"networkPolicy": {"enabled": False, "egress": {"enabled": True}}}, "needs networkP"),
            ({"dataVolume": {"sizeLimit": "0.1Gi"}}, "at least 128Mi"),
            ({"dataVolume": {"medium": "Memory"}}, "needs dataVolume.sizeLimit"),
            (USUAL | {"resources": {"limits": {"memory": "536M"}}}, "must exceed dataVolume"),
            ({"networkPolicy": {"extraEgress": [{}]}}, "needs networkPolicy.egress.enabled"),
            (MONITORING | {"networkPolicy": {"probesFrom": []}}, "probesFrom is empty"),
            ({"prometheusRule": {"enabled": True}}, "needs podMonitor.enabled"),
            ({"extraObjects": ["kind: Lease\nmetadata: {name: shop}"]}, 'the Lease "shop"'),
            ({"extraObjects": ["text"]}, "extraObjects[0] is not a Kubernetes object"),
        ]:
            with self.subTest(values):
                result = self.helm(["template", "shop"], IMAGE | values)
                self.assertNotEqual(result.returncode, 0)
                self.assertIn(expected, result.stderr)

    def test_the_usual_values_reach_their_objects(self) -> None:
        objects = self.objects(USUAL)
        for kind, item in objects.items():
            self.assertEqual(item["metadata"]["labels"]["team"], "tea", kind)
            self.assertEqual(item["metadata"]["annotations"]["owner"], "tea", kind)
        for kind in "ServiceAccount", "Role", "RoleBinding", "Secret":
            annotations = objects[kind]["metadata"]["annotations"]
            self.assertEqual(annotations[SYNC], "Delete=false,Prune=false,Validate=false")
            self.assertEqual(annotations["helm.sh/resource-policy"], "keep")

        deployment = objects["Deployment"]
        self.assertEqual(deployment["metadata"]["annotations"]["reload"], "yes")
        self.assertEqual(deployment["spec"]["selector"], {"matchLabels": {"app": "shop"}})
        for key in "minReadySeconds", "progressDeadlineSeconds", "revisionHistoryLimit":
            self.assertEqual(deployment["spec"][key], USUAL[key])
        labels = deployment["spec"]["template"]["metadata"]["labels"]
        self.assertEqual((labels["team"], labels["tier"]), ("tea", "pod"))
        spec = pod(objects)
        for key in "runtimeClassName", "schedulerName", "dnsPolicy", "dnsConfig", "hostAliases":
            self.assertEqual(spec[key], USUAL[key])
        self.assertEqual(spec["volumes"][0]["emptyDir"], USUAL["dataVolume"])
        others = [(entry["name"], entry.get("restartPolicy")) for entry in spec["initContainers"]]
        self.assertEqual(others, [("tool", None), ("proxy", "Always")])
        self.assertEqual(spec["containers"][0]["image"], f"shop:1@{DIGEST}")
        untagged = self.objects({"image": {"repository": "shop", "digest": DIGEST}})
        self.assertEqual(pod(untagged)["containers"][0]["image"], f"shop@{DIGEST}")

        self.assertEqual(objects["Service"]["spec"]["loadBalancerSourceRanges"], ["10.1.0.0/16"])
        behavior = objects["HorizontalPodAutoscaler"]["spec"]["behavior"]
        self.assertEqual(behavior["scaleDown"]["selectPolicy"], "Disabled")
        policy = objects["NetworkPolicy"]["spec"]
        self.assertEqual(policy["ingress"][-1]["ports"][0]["port"], 15008)
        ports = [[entry["port"] for entry in rule["ports"]] for rule in policy["egress"]]
        self.assertEqual(ports, [[7001, "members"], [443, 6443], [53, 53], [5432]])
        self.assertEqual(self.objects(IMAGE)["NetworkPolicy"]["spec"]["policyTypes"], ["Ingress"])

    def test_extra_objects_are_templates(self) -> None:
        settings = {"apiVersion": "v1", "kind": "ResourceQuota"}
        settings["metadata"] = {"name": "{{ .Release.Name }}-settings"}
        text = (
            "apiVersion: v1\nkind: Secret\nmetadata: {name: first}\n---\n"
            "apiVersion: v1\nkind: LimitRange\nmetadata:\n  name: {{ .Release.Name }}\n"
        )
        objects = self.objects(IMAGE | {"extraObjects": [settings, text]})
        names = [
            objects[kind]["metadata"]["name"] for kind in ("ResourceQuota", "Secret", "LimitRange")
        ]
        self.assertEqual(names, ["shop-settings", "first", "shop"])

    def test_any_marker_separates_extra_objects(self) -> None:
        documents = [f"apiVersion: v1\nkind: Secret\nmetadata: {{name: {n}}}\n" for n in "ab"]
        for marker in "---\n", "--- # second\n", "---\t\r\n", "...\n", "...\n---\n":
            manifest = self.render(IMAGE | {"extraObjects": [marker.join(documents)]})
            self.assertEqual(manifest.count("kind: Secret\n"), 2, marker)

    def test_an_extra_object_cannot_replace_another(self) -> None:
        values = USUAL | MONITORING | ROUTE | {"cluster": {"lease": "former"}}
        own = re.findall(HEADER, self.render(values))
        self.assertEqual(len(own), 16)
        for version, kind, name in own:
            extra = {"apiVersion": version, "kind": kind, "metadata": {"name": name}}
            result = self.helm(["template", "shop"], values | {"extraObjects": [extra]})
            self.assertIn(f'extraObjects must not have the {kind} "{name}"', result.stderr)

        service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "shop"}}
        others = [
            service | {"apiVersion": "serving.knative.dev/v1"},
            service | {"metadata": {"name": "shop", "namespace": "other"}},
        ]
        self.assertEqual(self.render(IMAGE | {"extraObjects": others}).count("kind: Service\n"), 3)
        twice = self.helm(["template", "shop"], IMAGE | {"extraObjects": others * 2})
        self.assertIn("extraObjects must not have the Service", twice.stderr)

    def test_a_data_volume_within_the_limits_of_the_pod_is_accepted(self) -> None:
        for volume, sidecars in [
            ({"sizeLimit": "2Gi"}, [TOOL]),
            ({"sizeLimit": "3Gi"}, [TOOL | DISK]),
            ({"sizeLimit": "3Gi", "medium": "Memory"}, []),
        ]:
            objects = self.objects(IMAGE | DISK | {"dataVolume": volume, "sidecars": sidecars})
            self.assertEqual(pod(objects)["volumes"][0]["emptyDir"], volume)

    def test_the_alerts_are_those_of_the_project_for_its_own_pods(self) -> None:
        originals = sorted((ROOT / "examples/monitoring").glob("*alerts.yaml"))
        for original in originals:
            copy = CHART / "alerts" / original.name
            self.assertEqual(copy.read_text(), original.read_text(), f"copy {original} to {copy}")

        # The API server lacks the kinds of the Prometheus Operator.
        file = self.plane.directory / "monitoring.yaml"
        file.write_text(self.render(IMAGE | MONITORING))
        template = '--output=jsonpath={@}{"\\n"}'
        lines = self.run_client("kubectl", "label", "--local", "-f", str(file), "a=b", template)
        objects = {item["kind"]: item for item in map(json.loads, lines.splitlines())}
        monitor = objects["PodMonitor"]
        self.assertEqual(monitor["metadata"]["labels"]["release"], "prometheus")
        selector = {"matchLabels": objects["Service"]["spec"]["selector"]}
        endpoint = {"port": "probes", "path": "/metrics", "interval": "15s"}
        self.assertEqual(monitor["spec"], {"selector": selector, "podMetricsEndpoints": [endpoint]})

        rules = objects["PrometheusRule"]["spec"]
        file.write_text(json.dumps(rules))
        count = sum(original.read_text().count("- alert:") for original in originals)
        self.assertIn(
            f"{count} rules found", self.run_client("promtool", "check", "rules", str(file))
        )
        for group in rules["groups"]:
            for rule in group["rules"]:
                scoped = re.findall(r'quorate_\w+\{job="default/shop"[,}]', rule["expr"])
                self.assertEqual(len(scoped), rule["expr"].count("quorate_"), rule["expr"])

    def test_a_restart_by_a_probe_has_no_time_to_give_up_the_tree(self) -> None:
        # chart_scenarios.py shows the effect.
        [container] = pod(self.objects(IMAGE | {"startupProbe": ALIVE | PATIENT}))["containers"]
        for probe in "livenessProbe", "startupProbe":
            self.assertEqual(container[probe][GRACE], 1)

    def test_doubtful_values_get_a_warning_in_the_notes_and_in_the_manifest(self) -> None:
        for values, warnings in [
            (IMAGE, []),
            (IMAGE | {"livenessProbe": {GRACE: 60}}, ["can discard the tree"]),
        ]:
            result = self.helm(["install", "shop", "--dry-run=server"], values)
            self.assertEqual(result.returncode, 0, result.stderr)
            for text in self.render(values), result.stdout.partition("\nNOTES:")[2]:
                self.assertEqual(text.count("WARNING"), len(warnings), text)
                for warning in warnings:
                    self.assertIn(warning, text)

    def test_dependencies_of_one_chart_need_objects_of_their_own(self) -> None:
        def leases(**services: Object) -> list[str]:
            result = self.umbrella("shop", services)
            self.assertEqual(result.returncode, 0, result.stderr)
            return sorted(re.findall(r'LEASE, value: "(.*?)"', result.stdout))

        billing = IMAGE | {"nameOverride": "billing"}
        borrowed = {"serviceAccount": {"create": False, "name": "shop"}, "secret": {"name": "shop"}}
        orders = IMAGE | {"secret": {"value": SECRET}}
        self.assertEqual(leases(orders=orders), ["shop"])
        for values in billing, billing | borrowed:
            self.assertEqual(leases(orders=orders, billing=values), ["shop", "shop-billing"])

        for values, expected in [
            (IMAGE, "set nameOverride"),
            (billing | {"cluster": {"lease": "shop"}}, 'both have the Lease "shop"'),
            (billing | {"serviceAccount": {"name": "shop"}}, 'both have the ServiceAccount "shop"'),
            (billing | {"secret": {"name": "shop", "value": SECRET}}, 'have the Secret "shop"'),
        ]:
            with self.subTest(expected):
                refusal = self.umbrella("shop", {"orders": orders, "billing": values})
                self.assertIn(expected, refusal.stderr)
        services = {name: IMAGE | {"nameOverride": name} for name in ("orders", "billing")}
        self.assertIn("fullnameOverride", self.umbrella("orders-billing", services).stderr)

    def test_it_renders_beside_the_released_chart(self) -> None:
        released = released_chart(self.plane.directory)
        services = {name: IMAGE | {"nameOverride": name} for name in ("orders", "billing")}

        def documents(names: list[str], charts: dict[str, Path]) -> set[str]:
            result = self.umbrella("shop", {name: services[name] for name in names}, **charts)
            self.assertEqual(result.returncode, 0, result.stderr)
            return {text.strip() for text in result.stdout.split("---\n")}

        # The order of the names decides whose templates replace the other's.
        for old, new in ("orders", "billing"), ("billing", "orders"):
            apart = documents([old], {old: released}) | documents([new], {})
            self.assertEqual(documents([old, new], {old: released}), apart)

    def test_it_keeps_the_names_of_the_released_chart(self) -> None:
        """Helm 3 cannot roll back to a kept object that the later revision lacks."""
        released = released_chart(self.plane.directory)
        for values in IMAGE, IMAGE | {"cluster": {"lease": "former"}}, EVERYTHING | ROUTE:
            before = re.findall(HEADER, self.helm(["template", "shop"], values, released).stdout)
            self.assertGreaterEqual(len(before), 7)
            self.assertLessEqual(set(before), set(re.findall(HEADER, self.render(values))))

    def test_a_changed_label_is_selected_only_after_its_rollout(self) -> None:
        namespace = "rollout"
        scope = "--namespace", namespace
        self.run_client("kubectl", "create", "namespace", namespace)

        def upgrade(values: str) -> dict[str, str]:
            values = f"--set=image.repository=shop,fullnameOverride=shop,replicaCount=1,{values}"
            self.run_client("helm", *scope, "upgrade", "--install", "shop", str(CHART), values)
            return self.plane.selectors(namespace, "shop")

        def has_pods(count: int) -> bool:
            path = f"/apis/apps/v1/namespaces/{namespace}/deployments/shop"
            return self.plane.request("GET", path)["status"].get("replicas", 0) == count

        upgrade("image.tag=v1")
        until("the first pod", lambda: has_pods(1))
        # No pod becomes ready, so the first one stays.
        for _ in range(2):
            selectors = upgrade("image.tag=v1,nameOverride=renamed")
            until("both pods", lambda: has_pods(2))
            for name, selector in selectors.items():
                self.assertEqual(self.plane.unselected_pods(namespace, selector), set(), name)

        old = "--selector=app.kubernetes.io/name=shop"
        self.run_client("kubectl", *scope, "delete", "replicasets", old)
        until("the end of the rollout", lambda: has_pods(1))
        selectors = upgrade("image.tag=v1,nameOverride=renamed")
        for name in "Service", "policy", "budget":
            self.assertIn("app.kubernetes.io/name=renamed", selectors[name])

    def test_only_its_own_pods_are_selected_also_during_an_upgrade(self) -> None:
        namespace = "selectors"
        scope = "--namespace", namespace
        self.run_client("kubectl", "create", "namespace", namespace)

        def upgrade(chart: Path, values: str, *flags: str) -> None:
            before = self.plane.pods(namespace)
            values = f"--set=image.repository=shop,fullnameOverride=shop,replicaCount=1,{values}"
            self.run_client(
                "helm", *scope, "upgrade", "--install", "shop", str(chart), values, *flags
            )
            # No pod becomes ready, so one of the earlier ones stays.
            until("a new pod", lambda: self.plane.pods(namespace) - before)

        upgrade(released_chart(self.plane.directory), "image.tag=v1")
        # The second is a database from a dependency of the same release.
        strangers = {
            "plain": "app=shop,tier=database",
            "sibling": "app=shop,app.kubernetes.io/instance=shop,app.kubernetes.io/name=postgres",
        }
        for name, labels in strangers.items():
            self.run_client("kubectl", *scope, "run", name, "--image=postgres", "--labels", labels)
        # With this flag, all values that the released chart lacks are missing.
        upgrade(CHART, "image.tag=v2", "--reuse-values")
        own = self.plane.pods(namespace) - strangers.keys()
        self.assertEqual(len(own), 2)
        for name, selector in self.plane.selectors(namespace, "shop").items():
            self.assertEqual(self.plane.pods(namespace, selector), own, name)

        # This changes a label of the pods.
        self.run_client("kubectl", *scope, "delete", "pods", *strangers)
        upgrade(CHART, "image.tag=v2,nameOverride=renamed")
        for name, selector in self.plane.selectors(namespace, "shop").items():
            self.assertEqual(self.plane.unselected_pods(namespace, selector), set(), name)

    def test_a_refused_change_of_the_lease_leaves_the_former_one_allowed(self) -> None:
        released = released_chart(self.plane.directory)
        file = self.plane.directory / "manifest.yaml"

        def apply(name: str, chart: Path, lease: str) -> str:
            values = f"--set=image.repository=a,image.tag=v1,replicaCount=0,cluster.lease={lease}"
            file.write_text(self.run_client("helm", "template", name, str(chart), values))
            return self.plane.kubectl("apply", "-f", str(file)).stderr

        # The installed chart and its Lease, and the Lease of the refused upgrade.
        for name, chart, before, after in [
            ("set-lease", CHART, "", "other"),
            ("lost-lease", CHART, "former", ""),
            ("other-lease", CHART, "former", "other"),
            ("old-set-lease", released, "", "other"),
        ]:
            with self.subTest(name):
                self.assertEqual(apply(name, chart, before), "")
                self.assertIn("field is immutable", apply(name, CHART, after))
                account = f"--as=system:serviceaccount:default:{name}"

                def may_update(lease: str, account: str = account) -> bool:
                    question = "auth", "can-i", "update", f"lease/{lease}", account
                    return self.plane.kubectl(*question).returncode == 0

                until("the new role", lambda name=name, after=after: may_update(after or name))
                self.assertTrue(may_update(before or name))

    def run_client(self, *command: str) -> str:
        result = self.plane.run(*command)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        return result.stdout

    def helm(
        self, command: list[str], values: Object, chart: Path = CHART
    ) -> subprocess.CompletedProcess[str]:
        file = self.plane.directory / "values.json"
        file.write_text(json.dumps(values))
        return self.plane.run("helm", *command, str(chart), "--values", str(file))

    def umbrella(
        self, release: str, services: dict[str, Object], **charts: Path
    ) -> subprocess.CompletedProcess[str]:
        """Renders a chart with a dependency for each service, by default on the present chart."""
        root = self.plane.directory / "umbrella"
        shutil.rmtree(root, ignore_errors=True)
        dependencies = []
        for alias in services:
            chart = charts.get(alias, CHART)
            [version] = re.findall(r"(?m)^version: (.*)", (chart / "Chart.yaml").read_text())
            shutil.copytree(chart, root / "charts" / version, dirs_exist_ok=True)
            dependencies.append({"name": "quorate-service", "version": version, "alias": alias})
        parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0"}
        (root / "Chart.yaml").write_text(json.dumps(parent | {"dependencies": dependencies}))
        return self.helm(["template", release], services, root)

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
