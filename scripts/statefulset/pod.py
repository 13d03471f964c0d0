"""One pod of the rendered chart: its namespaces, mounts, user, probes and hook, as a kubelet would run them.

Programs come from this machine, not from an image. Seccomp profiles and resource limits are not applied.
"""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import time
import urllib.request
from pathlib import Path

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
PATH = "/programs:/usr/sbin:/usr/bin:/sbin:/bin"
RELEASE = "bifro"
ZONE_LABEL = "metadata.labels['topology.kubernetes.io/zone']"


def ip(arguments, check=True):
    return subprocess.run(["ip", *arguments.split()], check=check, capture_output=True, text=True).stdout


def wait_for(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}")
        time.sleep(0.25)


class Pod:
    """All state is in files and namespaces, so that a later command finds the pod again."""

    def __init__(self, state, ordinal):
        self.state = state
        self.ordinal = ordinal
        self.name = f"{RELEASE}-{ordinal}"
        self.dir = state / f"pod-{ordinal}"
        self.namespace = f"{state.name}{ordinal}"

    @property
    def address(self):
        """None while the pod does not exist."""
        with contextlib.suppress(FileNotFoundError):
            return (self.dir / "address").read_text()
        return None

    def create(self, spec, address, programs):
        """Starts the containers. The volume of an earlier pod with this ordinal is reused."""
        name = self.namespace
        ip(f"netns add {name}")
        # Derived from the address, so that ARP caches stay right when another pod gets it.
        mac = f"02:00:00:00:00:{int(address.split('.')[-1]):02x}"
        ip(f"link add {name} type veth peer name eth0 address {mac} netns {name}")
        ip(f"link set {name} master {self.state.name} up")
        ip(f"-n {name} address add {address}/24 dev eth0")
        ip(f"-n {name} link set eth0 up")
        ip(f"-n {name} link set lo up")
        volume = self.dir / "volume"
        volume.mkdir(parents=True, exist_ok=True)
        os.chown(volume, 0, spec["securityContext"]["fsGroup"])
        volume.chmod(0o2775)
        (self.dir / "address").write_text(address)
        shell = [shutil.which("ip"), "netns", "exec", name, "unshare", "--uts", "sh", "-ec"]
        with (self.dir / "log").open("a") as log:
            for container in spec["containers"]:
                process = subprocess.Popen(
                    [*shell, self._script(spec, container, programs)],
                    env=self._environment(container),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
                (self.dir / f"{container['name']}.pid").write_text(str(process.pid))
        # Commands may enter the container only once it has changed its root.
        wait_for(f"a broker: see {self.dir}/log", Path(f"/proc/{self._pid()}/root/programs").exists, 30)

    def _environment(self, container):
        fields = {"status.podIP": self.address, ZONE_LABEL: f"zone-{self.ordinal % 3}"}
        variables = {"PATH": PATH}
        for entry in container.get("env", []):
            value = entry["value"] if "value" in entry else fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            for name, earlier in variables.items():
                value = value.replace(f"$({name})", earlier)
            variables[entry["name"]] = value
        return variables

    def _script(self, spec, container, programs):
        """Builds the root in the mount namespace that `ip netns exec` makes, then becomes the container's command."""
        sources = {"data": self.dir / "volume"}
        for volume in spec["volumes"]:
            path = "ConfigMap/{configMap[name]}" if "configMap" in volume else "Secret/{secret[secretName]}"
            sources[volume["name"]] = self.state / path.format(**volume)
        system = map(Path, ["/usr", "/bin", "/lib", "/lib64", "/dev", "/proc", "/sys"])
        mounts = [(path, path, True) for path in system if path.exists()]
        mounts += [(path, f"/programs/{name}", True) for name, path in programs.items()]
        mounts += [(self.state / name, f"/etc/{name}", True) for name in ("hosts", "host.conf", "nsswitch.conf")]
        mounts += [(sources[m["name"]], m["mountPath"], m.get("readOnly")) for m in container["volumeMounts"]]
        root, commands = f"{self.dir}/root", [["hostname", self.name]]
        for source, path, read_only in mounts:
            target = Path(f"{root}{path}")
            target.parent.mkdir(parents=True, exist_ok=True)
            (target.mkdir if source.is_dir() else target.touch)(exist_ok=True)
            commands.append(["mount", "-o", "bind,ro" if read_only else "bind", str(source), str(target)])
        user = "--userspec={runAsUser}:{runAsGroup} --groups={fsGroup}".format(**spec["securityContext"])
        commands.append(["exec", "chroot", *user.split(), root, *container["command"]])
        return "\n".join(map(shlex.join, commands))

    def _pid(self):
        return int((self.dir / "broker.pid").read_text())

    def _processes(self):
        return [int(pid) for pid in ip(f"netns pids {self.namespace}", check=False).split()]

    def is_running(self):
        return self._pid() in self._processes()

    def _signal(self, number):
        for pid in self._processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def execute(self, command, **options):
        """Like `kubectl exec`."""
        if not self.is_running():
            raise RuntimeError(f"the broker has ended: see {self.dir}/log")
        owner = Path(f"/proc/{self._pid()}").stat()
        enter = f"nsenter --target {self._pid()} --mount --net --uts --root --wd -S {owner.st_uid} -G {owner.st_gid}"
        return subprocess.run(
            [*enter.split(), *command], env={"PATH": PATH, "POD_IP": self.address}, text=True, **options
        )

    def passes(self, spec, name):
        """Runs one probe of the broker's container, once."""
        container = spec["containers"][0]
        probe = container[name]
        timeout = probe["timeoutSeconds"]
        try:
            if "exec" in probe:
                return self.execute(probe["exec"]["command"], timeout=timeout, capture_output=True).returncode == 0
            port = next(p["containerPort"] for p in container["ports"] if p["name"] == probe["httpGet"]["port"])
            HTTP.open(f"http://{self.address}:{port}{probe['httpGet']['path']}", timeout=timeout).close()
        except (OSError, subprocess.TimeoutExpired):
            return False
        return True

    def terminate(self, spec):
        """The preStop hook, then SIGTERM. Where a kubelet would resort to SIGKILL, this fails.

        Returns whether the hook has succeeded.
        """
        grace, begin = spec["terminationGracePeriodSeconds"], time.monotonic()
        hook = spec["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
        with (self.dir / "log").open("a") as log:
            result = self.execute(hook, timeout=grace, stdout=log, stderr=log)
        self._signal(signal.SIGTERM)
        wait_for(f"pod {self.ordinal} to end", lambda: not self._processes(), grace - int(time.monotonic() - begin))
        return result.returncode == 0

    def remove(self):
        """Kills what still runs and takes the address away."""
        self._signal(signal.SIGKILL)
        wait_for(f"pod {self.ordinal} to die", lambda: not self._processes())
        ip(f"link delete {self.namespace}", check=False)
        ip(f"netns delete {self.namespace}", check=False)
        (self.dir / "address").unlink(missing_ok=True)
