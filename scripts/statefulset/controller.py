"""Creates, replaces and deletes the chart's pods in the order of the StatefulSet controller, and keeps their names."""

import base64
import json
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml
from pod import RELEASE, Pod, ip, wait_for

CHART = Path(__file__).resolve().parent.parent / "package/chart"
VALUES = "--set=auth.anonymous=true,config.node.cores=1,config.node.memory_budget_mib=256"
# Names follow pods with a delay, so a broker starts while its own name is missing or stale.
DNS_DELAY_S = 2
HOSTS_BYTES = 4096


class StatefulSet:
    """A release of the chart, kept in the directory `state`, with addresses from `network`.0/24."""

    def __init__(self, state, network, programs):
        self.state = state
        self.network = network
        self.programs = programs
        # Addresses to which the Service would send new connections.
        self.endpoints = {pod.ordinal: pod.address for pod in self.pods}
        # What the next pods get in place of new addresses.
        self.reused_addresses = []
        self.failed_hooks = []
        self._starting = set()
        self._lock = threading.Lock()

    def _load(self, name):
        return json.loads((self.state / f"{name}.json").read_text())

    def _store(self, name, value):
        (self.state / f"{name}.json").write_text(json.dumps(value))

    @property
    def spec(self):
        return self._load("StatefulSet")["spec"]

    @property
    def pods(self):
        """Those that exist, by ordinal."""
        ordinals = sorted(int(path.parent.name.removeprefix("pod-")) for path in self.state.glob("pod-*/address"))
        return [Pod(self.state, ordinal) for ordinal in ordinals]

    def install(self, flags):
        """Like `helm install`, on empty volumes."""
        self.down()
        shutil.rmtree(self.state, ignore_errors=True)
        self.state.mkdir(parents=True)
        (self.state / "nsswitch.conf").write_text("hosts: files\n")
        (self.state / "host.conf").write_text("multi on\n")
        (self.state / "hosts").touch()
        self.failed_hooks.clear()
        self._store("flags", [VALUES])
        self._store("created", 0)
        self.render(flags)
        ip(f"link add {self.state.name} address 02:00:00:00:00:fe type bridge")
        ip(f"address add {self.network}.254/24 dev {self.state.name}")
        ip(f"link set {self.state.name} up")
        self.reconcile()

    def render(self, flags):
        """Adds flags of helm to the earlier ones, and updates the mounted files."""
        flags = self._load("flags") + flags
        rendered = subprocess.run(["helm", "template", RELEASE, CHART, *flags], check=True, stdout=subprocess.PIPE)
        self._store("flags", flags)
        for manifest in yaml.safe_load_all(rendered.stdout):
            kind = manifest["kind"]
            directory = self.state / kind / manifest["metadata"]["name"]
            if kind == "StatefulSet":
                self._store(kind, manifest)
            elif kind == "Service" and manifest["spec"].get("clusterIP") == "None":
                self._store(f"Service-{directory.name}", manifest)
            elif kind == "ConfigMap" or (kind == "Secret" and not directory.exists()):
                directory.mkdir(parents=True, exist_ok=True)
                for name, text in manifest["data"].items():
                    (directory / ".new").write_bytes(base64.b64decode(text) if kind == "Secret" else text.encode())
                    (directory / ".new").rename(directory / name)

    def scale(self, replicas):
        """Like `kubectl scale`: no mounted file changes."""
        manifest = self._load("StatefulSet")
        manifest["spec"]["replicas"] = replicas
        self._store("StatefulSet", manifest)

    def _publish_names(self):
        with self._lock, (self.state / "hosts").open("r+") as hosts:
            text = "127.0.0.1 localhost\n"
            for path in self.state.glob("Service-*.json"):
                service = self._load(path.stem)
                domain = "{name}.{namespace}.svc.cluster.local".format(**service["metadata"])
                unready = service["spec"].get("publishNotReadyAddresses")
                for pod in self.pods:
                    if (address := pod.address) and (unready or pod.ordinal in self.endpoints):
                        text += f"{address} {pod.name}.{domain} {domain}\n"
            # Overwritten and padded, so that no pod ever reads an empty file.
            hosts.write(text.ljust(HOSTS_BYTES, "\n"))

    def _next_address(self):
        if self.reused_addresses:
            return self.reused_addresses.pop(0)
        created = self._load("created")
        self._store("created", created + 1)
        return f"{self.network}.{created % 253 + 1}"

    def start(self, pods):
        """Creates pods, and leaves it to `reconcile` to wait for their probes."""
        with self._lock:
            for pod in pods:
                pod.create(self.spec["template"]["spec"], self._next_address(), self.programs)
                self._starting.add(pod.ordinal)
        time.sleep(DNS_DELAY_S)
        self._publish_names()

    def _await_probes(self, pods):
        spec = self.spec["template"]["spec"]
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            for pod in pods:
                wait_for(f"the {probe}: see {pod.dir}/log", lambda pod=pod, probe=probe: pod.passes(spec, probe))
        for pod in pods:
            self._starting.discard(pod.ordinal)
            self.endpoints[pod.ordinal] = pod.address
            print(f"pod {pod.ordinal}: MQTT {pod.address}:1883, admin {pod.address}:9091")
        self._publish_names()

    def _create(self, pods):
        spec = self.spec["template"]["spec"]
        self.start([pod for pod in pods if not pod.address])
        self._await_probes(pods)
        time.sleep(self.spec["minReadySeconds"])
        wait_for("all pods to be ready", lambda: all(pod.passes(spec, "readinessProbe") for pod in self.pods))

    def reconcile(self, stale_names=False):
        """Creates the missing pods, each with a new address, and deletes those beyond `replicas`."""
        replicas = self.spec["replicas"]
        wanted = [Pod(self.state, ordinal) for ordinal in range(replicas)]
        missing = [pod for pod in wanted if not pod.address or pod.ordinal in self._starting]
        surplus = [pod for pod in reversed(self.pods) if pod.ordinal >= replicas]
        if not self.pods and not stale_names:
            self._publish_names()
        for action, pods in ((self._create, missing), (self.delete, surplus)):
            if self.spec["podManagementPolicy"] == "OrderedReady":
                for pod in pods:
                    action([pod])
            elif pods:
                action(pods)

    def delete(self, pods, force=False, replace=False):
        """Deletes pods at the same time; with `force` by SIGKILL, which DNS does not notice.

        With `replace`, a pod below `replicas` is created again as soon as it has ended, as the policy Parallel does.
        """

        def delete_one(pod):
            if not force and pod.is_running() and not pod.terminate(self.spec["template"]["spec"]):
                print(f"pod {pod.ordinal}: the preStop hook failed")
                self.failed_hooks.append(pod.name)
            pod.remove()
            if not force:
                self._publish_names()
            if replace and pod.ordinal < self.spec["replicas"]:
                self.start([pod])
                self._await_probes([pod])

        for pod in pods:
            self.endpoints.pop(pod.ordinal, None)
        with ThreadPoolExecutor(len(pods) or 1) as pool:
            deletions = pool.map(delete_one, pods)
            if not force:
                # The hooks begin while DNS still shows their pods as ready.
                time.sleep(DNS_DELAY_S)
                self._publish_names()
            list(deletions)

    def roll(self):
        """A rolling update: from the highest ordinal down, each pod once the one before is available."""
        for pod in reversed(self.pods):
            self.delete([pod])
            self.reconcile()

    def down(self):
        self.delete(self.pods, force=True)
        ip(f"link delete {self.state.name}", check=False)
