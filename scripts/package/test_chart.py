"""Renders the chart and has the broker check the result. check.sh runs this, with helm and the broker on PATH."""

import shutil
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
        # Of the ConfigMaps, one with node.toml comes last.
        manifests = sorted(
            filter(None, yaml.safe_load_all(result.stdout)), key=lambda one: "pod.sh" in one.get("data", {})
        )
        return {manifest["kind"]: manifest for manifest in manifests}

    def test_the_broker_accepts_the_configuration(self):
        for flag in ("--set=replicas=3", "--set=replicas=1", FULL):
            with self.subTest(flag), tempfile.NamedTemporaryFile(buffering=0) as file:
                file.write(self.render(flag)["ConfigMap"]["data"]["node.toml"].encode())
                result = subprocess.run(["bifro-uring", "--config", file.name, "--print-config"], capture_output=True)
                self.assertEqual(result.returncode, 0, result.stderr)

    def test_the_new_values_have_their_defaults_after_reuse_values(self) -> None:
        values = yaml.safe_load((CHART / "values.yaml").read_text())
        for key, default in yaml.safe_load((CHART / "files/new-values.yaml").read_text()).items():
            is_partial = key in ("image", "cluster", "service")
            self.assertEqual(values[key] | default if is_partial else default, values[key], key)

    def test_an_empty_value_means_none(self) -> None:
        for key in ("podAnnotations", "podLabels", "extraSecrets", "config", "listeners.tcp.config", "config.log.a"):
            self.assertNotIn("null", self.render(f"--set={key}=null")["ConfigMap"]["data"]["node.toml"], key)

    def test_long_names_stay_apart(self) -> None:
        names = [f"--set=backup.enabled=true,fullnameOverride={'x' * 50}{end}" for end in "ab"]
        one, other = (self.render(name)["CronJob"]["metadata"]["name"] for name in names)
        self.assertTrue(one != other and len(one) <= 52, one)

    def test_it_is_a_subchart_with_a_condition(self) -> None:
        with tempfile.TemporaryDirectory() as parent:
            shutil.copytree(CHART, Path(parent, "charts/bifro-uring"))
            dependency = {"name": "bifro-uring", "version": "*", "condition": "bifro-uring.enabled"}
            chart = {"apiVersion": "v2", "name": "site", "version": "1.0.0", "dependencies": [dependency]}
            Path(parent, "Chart.yaml").write_text(yaml.safe_dump(chart))
            rendered = subprocess.check_output(
                ["helm", "template", parent, "--set=bifro-uring.enabled=true"], text=True
            )
        self.assertIn("kind: StatefulSet", rendered)

    def test_the_hooks_always_have_a_key(self) -> None:
        for flag in ("--set=replicas=3", "--is-upgrade", "--set=apiKey.existingSecret=own"):
            self.assertIn("name: POD_KEY", helm(flag).stdout, flag)
        for flag in ("--set=cluster.existingSecret=as-with-argo", "--set=apiKey.create=false"):
            self.assertIn("set apiKey.existingSecret", helm(flag).stderr, flag)
        own_file = self.render("--set=config.admin.key_file=/own")["ConfigMap"]["data"]["node.toml"]
        self.assertIn('key_file = "/own"', own_file)

    def test_a_job_mounts_the_new_volume_of_the_backups_at_once(self) -> None:
        all_kinds = self.render("--set=backup.enabled=true")
        [volume] = all_kinds["Job"]["spec"]["template"]["spec"]["volumes"]
        self.assertEqual(
            volume["persistentVolumeClaim"]["claimName"], all_kinds["PersistentVolumeClaim"]["metadata"]["name"]
        )
        upgraded = self.render("--set=backup.enabled=true,image.tag=next")
        self.assertNotEqual(upgraded["Job"]["metadata"]["name"], all_kinds["Job"]["metadata"]["name"])
        self.assertNotIn("Job", self.render("--set=backup.enabled=true,backup.existingClaim=own"))

    def test_the_usual_values_reach_their_places(self) -> None:
        all_kinds = self.render(FULL, "--set=fullnameOverride=broker,image.digest=sha256:ab")
        pod = all_kinds["StatefulSet"]["spec"]["template"]["spec"]
        self.assertEqual(
            (all_kinds["StatefulSet"]["metadata"]["name"], pod["serviceAccountName"]), ("broker", "broker")
        )
        self.assertEqual(set(pod["affinity"]), {"nodeAffinity", "podAntiAffinity"})
        broker = pod["containers"][0]
        self.assertEqual((broker["args"], broker["image"][-10:]), (["--cores", "2"], "@sha256:ab"))
        self.assertEqual(
            {mount["name"] for mount in broker["volumeMounts"]}, {"data", *(v["name"] for v in pod["volumes"])}
        )
        for kind, manifest in all_kinds.items():
            self.assertEqual(manifest["metadata"]["labels"]["example.com/cost-centre"], "7", kind)
        groups = all_kinds["PrometheusRule"]["spec"]["groups"]
        self.assertEqual(groups[0], yaml.safe_load((CHART / "files/alerts.yml").read_text())["groups"][0])
        self.assertEqual(groups[1]["rules"][0]["alert"], "BifroBackupMissing")

    def test_config_is_merged_over_the_charts_own(self):
        config = tomllib.loads(self.render(FULL)["ConfigMap"]["data"]["node.toml"])
        tenant = {"retain_enabled": False, "quota": {"total_session_memory_bytes": 10**10}}
        self.assertEqual(config["tenant"], {"example.com": tenant})
        self.assertIs(config["node"]["pin"], False)
        self.assertEqual(set(config["listener"][1]["tls"]), {"certificate", "key", "min_version"})
        self.assertEqual((config["queue"][0]["name"], config["connector"][0]["name"]), ("jobs", "hook"))
        self.assertEqual(config["listener"][-1]["bind"], "[::]:1884")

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

    def test_the_users_own_seeds_are_kept(self):
        all_kinds = self.render("--set=config.cluster.seeds={other:7946}")
        self.assertEqual(tomllib.loads(all_kinds["ConfigMap"]["data"]["node.toml"])["cluster"]["seeds"], ["other:7946"])
        self.assertNotIn("POD_SEEDS", str(all_kinds["StatefulSet"]))

    def test_bad_values_are_refused_by_name(self):
        for value, named in {
            "replicaCount=3": "replicaCount",
            "auth.acl=alow all #": "auth.acl, line 1",
            "replicas=-1": "replicas",
            "backup.kep=3": "kep",
            "backup.enabled=true,apiKey.create=false": "apiKey.existingSecret",
            "service.loadBalancerIP=192.0.2.1": "service.type=LoadBalancer",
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
