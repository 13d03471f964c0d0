"""Which changes the chart refuses. Helm looks the release up in a mock of the Kubernetes API."""

import copy
import json
import os
import subprocess
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory

import yaml

TEMPLATE = ["helm", "template", "bifro", str(Path(__file__).parent / "chart"), "--namespace=mqtt"]
TEMPLATE += ["--set=networkPolicy.enabled=false,podDisruptionBudget.enabled=false,rbac.create=false"]
TEMPLATE += ["--set=serviceAccount.create=false,serviceAccount.name=own"]
PODS = "/api/v1/namespaces/mqtt/pods"
KEY = "apiKey.existingSecret=key"
ROOT_CA = "/api/v1/namespaces/mqtt/configmaps/kube-root-ca.crt"
SETS = "/apis/apps/v1/namespaces/mqtt/statefulsets"


def resources(version, *kinds):
    listed = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get"]} for kind in kinds]
    return {"kind": "APIResourceList", "groupVersion": version, "resources": listed}


DISCOVERY = {
    "/version": {"major": "1", "minor": "35", "gitVersion": "v1.35.0"},
    "/api": {"versions": ["v1"]},
    "/apis": {"groups": [{"name": "apps", "versions": [{"groupVersion": "apps/v1", "version": "v1"}]}]},
    "/api/v1": resources("v1", "Pod", "ConfigMap", "Secret", "Service"),
    "/apis/apps/v1": resources("apps/v1", "StatefulSet"),
}


class Api(BaseHTTPRequestHandler):
    def do_GET(self):
        found = self.server.objects.get(self.path.partition("?")[0])
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(found or {}).encode())

    def log_message(self, *_):
        pass


class Refusals(unittest.TestCase):
    def setUp(self):
        self.api = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Api))
        threading.Thread(target=self.api.serve_forever, args=[0.01]).start()
        self.addCleanup(self.api.shutdown)
        # An empty home, so that Helm knows no real cluster.
        self.environment = {"PATH": os.environ["PATH"], "HOME": self.enterContext(TemporaryDirectory())}
        self.environment["HELM_KUBEAPISERVER"] = f"http://127.0.0.1:{self.api.server_port}"

    def helm(self, *flags):
        return subprocess.run([*TEMPLATE, *flags], env=self.environment, capture_output=True, text=True, timeout=60)

    def install(self, values):
        """Returns the pods, which are all ready."""
        rendered = self.helm("--show-only=templates/statefulset.yaml", "--set", values).stdout
        manifests = {one["kind"]: one for one in yaml.safe_load_all(rendered)}
        spec = manifests["StatefulSet"]["spec"]
        status = {"conditions": [{"type": "Ready", "status": "True"}]}
        pod = {"apiVersion": "v1", "kind": "Pod", "status": status, **spec["template"]}
        pods = {f"{PODS}/bifro-{ordinal}": copy.deepcopy(pod) for ordinal in range(spec["replicas"])}
        self.api.objects = DISCOVERY | pods
        self.api.objects[f"{SETS}/bifro"] = manifests["StatefulSet"]
        return list(pods.values())

    def upgrade(self, values, refusal=None):
        result = self.helm("--dry-run=server", "--disable-openapi-validation", "--is-upgrade", "--set", values)
        self.assertEqual(result.returncode, 1 if refusal else 0, result.stderr)
        if refusal:
            self.assertIn(refusal, result.stderr)
        return result.stdout

    def test_an_upgrade_adds_a_missing_key(self):
        self.install("replicas=3")
        self.api.objects[ROOT_CA] = {"kind": "ConfigMap"}
        self.assertIn("name: POD_KEY", self.upgrade("cluster.existingSecret=bifro"))

    def test_the_name_stays(self):
        self.install("replicas=3")
        running = self.api.objects[f"{SETS}/bifro"]
        running["metadata"]["annotations"] = {"meta.helm.sh/release-name": "bifro"}
        self.api.objects[SETS] = {"apiVersion": "apps/v1", "kind": "StatefulSetList", "items": [running]}
        self.upgrade("replicas=3")
        self.upgrade("fullnameOverride=other", "cannot change from bifro to other")

    def test_the_pods_that_stay_must_be_ready(self):
        pods = self.install("replicas=3")
        self.upgrade("replicas=2")
        pods[1]["status"]["conditions"][0]["status"] = "False"
        self.upgrade("replicas=2", "bifro-1 would have to take data")
        for replicas in (1, 3, 4):
            self.upgrade(f"replicas={replicas}")
        pods[0]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
        self.upgrade("replicas=1", "bifro-0 would have to take data")
        del self.api.objects[f"{PODS}/bifro-0"]
        self.upgrade("replicas=1", "bifro-0 would have to take data")

    def test_a_pod_of_an_older_chart_must_be_drained(self):
        last = self.install("replicas=4")[-1]
        self.upgrade("replicas=3,serviceAccount.name=default", "without rbac.create")
        last["spec"]["volumes"] = [volume for volume in last["spec"]["volumes"] if volume["name"] != "live"]
        self.upgrade("replicas=3", "bifro-3 runs an older chart")
        last["status"]["conditions"][0]["status"] = "False"
        self.upgrade("replicas=3")

    def test_the_secret_changes_only_in_steps(self) -> None:
        self.install(f"{KEY},cluster.existingSecret=old")
        self.upgrade(f"{KEY},cluster.existingSecret=new", "first set cluster.acceptedSecret=new")
        self.upgrade(f"{KEY},cluster.existingSecret=old,cluster.acceptedSecret=new")
        self.install(f"{KEY},cluster.existingSecret=old,cluster.acceptedSecret=new")
        self.upgrade(f"{KEY},cluster.existingSecret=new", "still uses the secret in old")
        self.upgrade(f"{KEY},cluster.existingSecret=new,cluster.acceptedSecret=old")
        for name in ("old", "copy"):
            secret = {"apiVersion": "v1", "kind": "Secret", "data": {"secret": "c2FtZQ=="}}
            self.api.objects[f"/api/v1/namespaces/mqtt/secrets/{name}"] = secret
        self.upgrade(f"{KEY},cluster.existingSecret=copy")
