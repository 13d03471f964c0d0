"""Renders the chart and has the broker check the result. check.sh runs this, with helm and the broker on PATH."""

import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

import yaml

CHART = Path(__file__).parent / "chart"
FULL = f"--values={CHART}/ci/full-values.yaml"


def helm(*flags):
    return subprocess.run(["helm", "template", "mqtt", CHART, *flags], capture_output=True, text=True)


class Chart(unittest.TestCase):
    def render(self, *flags):
        result = helm(*flags)
        self.assertEqual(result.returncode, 0, result.stderr)
        return {manifest["kind"]: manifest for manifest in yaml.safe_load_all(result.stdout)}

    def test_the_broker_accepts_the_configuration(self):
        for flag in ("--set=replicas=3", "--set=replicas=1", FULL):
            with self.subTest(flag), tempfile.NamedTemporaryFile(buffering=0) as file:
                file.write(self.render(flag)["ConfigMap"]["data"]["node.toml"].encode())
                result = subprocess.run(["bifro-uring", "--config", file.name, "--print-config"], capture_output=True)
                self.assertEqual(result.returncode, 0, result.stderr)

    def test_the_hook_refuses_what_would_keep_a_pod_from_starting(self) -> None:
        for flag, named in {
            FULL: "",
            "--set=auth.acl=allow all a/#/b": "acl.conf:1",
            "--set=config.node.corse=1": "corse",
        }.items():
            hook = self.render(flag, "--show-only=templates/check.yaml")
            with self.subTest(flag), tempfile.TemporaryDirectory() as mounted:
                container = hook["Pod"]["spec"]["containers"][0]
                mount = container["volumeMounts"][0]["mountPath"]
                for name, text in hook["ConfigMap"]["data"].items():
                    Path(mounted, name).write_text(text.replace(mount, mounted))
                command = [word.replace(mount, mounted) for word in container["command"]]
                result = subprocess.run(command, capture_output=True, text=True)
                self.assertEqual(result.returncode != 0, bool(named), result.stderr)
                self.assertIn(named, result.stderr)
        self.assertNotIn("Pod", self.render("--set=checkFirst=false"))

    def test_config_is_merged_over_the_charts_own(self):
        config = tomllib.loads(self.render(FULL)["ConfigMap"]["data"]["node.toml"])
        tenant = {"retain_enabled": False, "quota": {"total_session_memory_bytes": 10**10}}
        self.assertEqual(config["tenant"], {"example.com": tenant})
        self.assertIs(config["node"]["pin"], False)
        self.assertEqual(set(config["listener"][1]["tls"]), {"certificate", "key", "min_version"})

    def test_pods_restart_for_config_but_not_for_scale_or_rules(self):
        def template(*flags):
            return self.render(FULL, *flags)["StatefulSet"]["spec"]["template"]

        self.assertEqual(template(), template("--set=replicas=7,auth.acl=deny all #"))
        self.assertEqual(template(), template("--set=replicas=1"))
        self.assertNotEqual(template("--set=cluster.seeds=1"), template("--set=cluster.seeds=3"))
        self.assertNotEqual(template(), template("--set=config.node.cores=4"))

    def test_pods_are_spread_over_zones_unless_the_user_has_constraints(self):
        def constraints(flag):
            spec = self.render(flag)["StatefulSet"]["spec"]["template"]["spec"]
            return [(one["topologyKey"], one["whenUnsatisfiable"]) for one in spec["topologySpreadConstraints"]]

        self.assertEqual(constraints("--set=replicas=6"), [("topology.kubernetes.io/zone", "ScheduleAnyway")])
        self.assertEqual(constraints("--set=zoneSpread=required"), [("topology.kubernetes.io/zone", "DoNotSchedule")])
        own = '--set-json=topologySpreadConstraints=[{"topologyKey":"rack","whenUnsatisfiable":"DoNotSchedule"}]'
        self.assertEqual(constraints(own), [("rack", "DoNotSchedule")])

    def test_a_pod_waits_for_others_only_if_they_can_come(self):
        for value, seconds in {"replicas=3": "600", "replicas=2": "0", "podManagementPolicy=OrderedReady": "0"}.items():
            self.assertEqual(self.render(f"--set={value}")["ConfigMap"]["data"]["wait-seconds"], seconds, value)

    def test_the_users_own_seeds_are_kept(self):
        files = self.render("--set=config.cluster.seeds={other:7946}")["ConfigMap"]["data"]
        self.assertEqual(tomllib.loads(files["node.toml"])["cluster"]["seeds"], ["other:7946"])
        self.assertNotIn("seed-count", files)

    def test_bad_values_are_refused_by_name(self):
        for value, named in {
            "replicaCount=3": "replicaCount",
            "auth.acl=alow all #": "auth.acl, line 1",
            "replicas=0": "replicas",
            "listeners.tls.enabled=true": "tls.secret",
            "tls.secret=certificate": "listeners.tls.enabled",
            "listeners.tcp.enabled=false": "no listener",
            "config.admin.bind=0.0.0.0:9000": "admin.bind",
            "config.node.data_dir=/data": "node.data_dir",
            "serviceMonitor.enabled=true": "networkPolicy.adminFrom",
        }.items():
            result = helm("--set", value)
            self.assertNotEqual(result.returncode, 0, value)
            self.assertIn(named, result.stderr)

    def test_the_version_is_the_workspaces(self):
        version = tomllib.loads((CHART / "../../../Cargo.toml").read_text())["workspace"]["package"]["version"]
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((chart["version"], chart["appVersion"]), (version, version))
