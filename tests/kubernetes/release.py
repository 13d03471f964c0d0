"""A release of the chart in a namespace of its own, driven through `kubectl` and `helm` alone."""

import base64
import hashlib
import json
import os
import secrets
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
CHART = ROOT / "scripts/package/chart"
USER, PASSWORD = "alice", "secret"
PATIENCE_S = 420


def run(*command: str, stdin: str = "") -> str:
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=PATIENCE_S + 30)
    if result.returncode:
        raise RuntimeError(f"{' '.join(command)}: {result.stdout}{result.stderr}")
    return result.stdout


def wait_for(what: str, is_true: Callable[[], object], seconds: float = PATIENCE_S) -> None:
    """A command that fails counts as false."""
    deadline, failure = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if is_true():
                return
        except RuntimeError as error:
            failure = error
        time.sleep(1)
    raise TimeoutError(f"waited {seconds} s for {what}") from failure


def password_file(*users: str) -> str:
    """In mosquitto's oldest format, which every release reads."""
    salt = secrets.token_bytes(12)
    fields = [base64.b64encode(part).decode() for part in (salt, hashlib.sha512(PASSWORD.encode() + salt).digest())]
    return "".join(f"{user}:$6${fields[0]}${fields[1]}\n" for user in users)


class Release:
    def __init__(self) -> None:
        # Never the current context, which may be that of production.
        self.context = os.environ["BIFRO_KUBE_CONTEXT"]
        self.namespace = f"bifro-test-{secrets.token_hex(3)}"
        self.kubectl("create", "namespace", self.namespace)
        self.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
        self.set_secret("users", "passwords", password_file(USER, "bob"))
        selector = {"app.kubernetes.io/name": "bifro-uring", "app.kubernetes.io/instance": "bifro"}
        self.apply("Service", "load", spec={"type": "NodePort", "selector": selector, "ports": [{"port": 1883}]})
        addresses = self.get("nodes")["items"][0]["status"]["addresses"]
        host = next(address["address"] for address in addresses if address["type"] == "InternalIP")
        self.address: tuple[str, int] = (host, self.get("service/load")["spec"]["ports"][0]["nodePort"])

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return run("kubectl", "--context", self.context, "--namespace", self.namespace, *arguments, stdin=stdin)

    def helm(self, *arguments: str) -> str:
        return run("helm", "--kube-context", self.context, "--namespace", self.namespace, *arguments)

    def get(self, *what: str) -> Any:
        return json.loads(self.kubectl("get", *what, "--output=json"))

    def apply(self, kind: str, name: str, **fields: object) -> None:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl("apply", "--filename=-", stdin=json.dumps(manifest))

    def set_secret(self, name: str, key: str, text: str) -> None:
        self.apply("Secret", name, stringData={key: text})

    def install(self, *values: str, chart: Path = CHART) -> None:
        given = ["auth.passwordSecret=users", *filter(None, [os.environ.get("BIFRO_KUBE_VALUES")]), *values]
        self.helm("install", "bifro", str(chart), *(f"--set={value}" for value in given))

    def upgrade(self, *values: str) -> None:
        """Helm then owns `replicas` again, even after `kubectl scale`."""
        force = ["--force-conflicts"] if self.helm("version", "--short").startswith("v4") else []
        self.helm("upgrade", "bifro", str(CHART), "--reuse-values", *force, *(f"--set={value}" for value in values))

    def execute(self, ordinal: int, *command: str, stdin: str = "") -> str:
        return self.kubectl("exec", "--stdin", f"bifro-{ordinal}", "--container=broker", "--", *command, stdin=stdin)

    def ctl(self, *arguments: str, ordinal: int = 0) -> str:
        """Exit code 5 is no failure: it says that some nodes are down, which many tests bring about."""
        return self.execute(ordinal, "sh", "-c", 'bifroctl "$@" || [ $? -eq 5 ]', "sh", *arguments)

    def nodes(self, ordinal: int = 0) -> list[dict[str, Any]]:
        return list(json.loads(self.ctl("cluster", "--json", ordinal=ordinal))["nodes"])

    def metrics(self, ordinal: int) -> list[str]:
        return self.execute(ordinal, "wget", "-qO-", "http://127.0.0.1:9091/metrics").splitlines()

    def log(self, ordinal: int, container: str = "broker") -> str:
        return self.kubectl("logs", f"bifro-{ordinal}", f"--container={container}")

    def pods(self) -> dict[str, Any]:
        pods = self.get("pods", "--selector=app.kubernetes.io/name=bifro-uring")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def uids(self) -> dict[str, str]:
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def crash(self, ordinal: int) -> None:
        """Kills the broker, but not its pod."""
        self.execute(ordinal, "sh", "-c", "(sleep 1; kill -KILL $(cat /var/lib/bifro-uring/data/LOCK)) &>/dev/null &")
        time.sleep(2)

    def lose_volumes(self, *ordinals: int) -> None:
        self.kubectl("delete", "--wait=false", *(f"pvc/data-bifro-{ordinal}" for ordinal in ordinals))
        self.kubectl("delete", "--grace-period=1", *(f"pod/bifro-{ordinal}" for ordinal in ordinals))

    def is_rolled_out(self) -> bool:
        stateful = self.get("statefulset/bifro")
        status, replicas, pods = stateful["status"], stateful["spec"]["replicas"], self.pods().values()
        return (
            status["observedGeneration"] == stateful["metadata"]["generation"]
            and {len(pods), status.get("updatedReplicas", 0), status.get("readyReplicas", 0)} == {replicas}
            and not any("deletionTimestamp" in pod["metadata"] for pod in pods)
        )

    def is_whole(self) -> bool:
        size = len(self.pods())
        expected = [f"cluster_members_present {size}", "ranges_unled 0", "ranges_moving 0", "nodes_unheard 0"]
        return all({f"bifro_{line}" for line in expected} <= set(self.metrics(ordinal)) for ordinal in range(size))

    def settle(self) -> None:
        wait_for("the rollout", self.is_rolled_out)
        wait_for("a whole cluster", self.is_whole)

    def failed_hooks(self) -> list[str]:
        events = self.get("events", "--field-selector=reason=FailedPreStopHook")["items"]
        return [event["involvedObject"]["name"] for event in events]

    def describe(self) -> str:
        commands = [("get", "pods"), ("logs", "--selector=app.kubernetes.io/instance=bifro", "--prefix", "--tail=15")]
        base = ["kubectl", "--context", self.context, "--namespace", self.namespace]
        return "".join(subprocess.run([*base, *one], capture_output=True, text=True).stdout for one in commands)

    def delete(self) -> None:
        """Does not wait for the namespace: Kubernetes looks at it again only after half of the pods' grace period."""
        self.kubectl("delete", "namespace", self.namespace, "--ignore-not-found", "--wait=false")
        wait_for("the pods to end", lambda: not self.pods())
