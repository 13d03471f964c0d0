"""What Kubernetes does to a StatefulSet, under load. After each step the cluster must be whole and serve again."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor

from load import Load
from pod import HTTP, Pod, ip, wait_for

# Shorter pauses than the chart's, which is harder on the broker.
QUICK = "--set=minReadySeconds=0,shutdown.delaySeconds=0,config.node.shutdown_deadline_s=3,config.store.ranges=16"
# Kubernetes would replace the first pod that has ended while the others wait. This controller lets all end first.
QUICK += ",shutdown.waitSeconds=10"


def rolling_update(release):
    release.roll()


def kill_one_pod(release):
    release.delete(release.pods[:1], force=True)
    release.reconcile()


def restart_all_pods(release):
    release.delete(release.pods)
    release.reconcile()


def update_while_a_pod_is_down(release):
    first, *_, last = release.pods
    told = last.execute(["bifroctl", "cluster"], check=True, capture_output=True).stdout
    if "survives any one node, and any one zone" not in told:
        raise RuntimeError(f"the pods do not know their zones: {told}")
    release.delete([first], force=True)
    with ThreadPoolExecutor() as pool:
        deletion = pool.submit(release.delete, [last])
        time.sleep(20)
        if not last.is_running():
            raise RuntimeError("a pod has ended although the ranges needed it")
        release.reconcile()
        deletion.result(timeout=60)
    release.reconcile()


def swap_two_addresses(release):
    pods = release.pods[:2]
    release.reused_addresses = [pod.address for pod in reversed(pods)]
    release.delete(pods, force=True)
    release.reconcile()


def move_all_behind_stale_names(release):
    release.delete(release.pods, force=True)
    begin = time.monotonic()
    release.reconcile(stale_names=True)
    wait_for("a whole cluster", lambda: all(is_whole(pod, len(release.pods)) for pod in release.pods))
    if time.monotonic() - begin > 25:
        raise RuntimeError("the pods waited for the regular look-up of their seeds")


def lose_one_volume(release):
    pod = release.pods[0]
    release.delete([pod], force=True)
    shutil.rmtree(pod.dir / "volume")
    release.reconcile()


def start_apart(release, pods):
    """Starts pods that cannot reach the cluster. Each must say that it waits, and not found another cluster."""
    logs = {pod: pod.dir / "log" for pod in pods}
    for log in logs.values():
        log.unlink(missing_ok=True)
    release.start(pods)
    for pod, log in logs.items():
        # An added pod has heard the other one, so together they are a majority of the chart's seeds.
        waits = "waiting for all seeds" if pod.ordinal == 0 else "belongs to this node): heard 1 of 2"

        def has_decided(log=log, waits=waits):
            if "the cluster is known" in (text := log.read_text()):
                raise RuntimeError(f"a second cluster was founded: see {log}")
            return waits in text

        wait_for(f"{pod.name} to wait for its seeds", has_decided)


def grow_to_three_while_the_only_pod_is_down(release):
    release.delete(release.pods)
    release.render(["--set=replicas=3"])
    start_apart(release, [Pod(release.state, 1), Pod(release.state, 2)])
    release.reconcile()


def lose_the_first_volume_while_cut_off(release):
    first, *others = release.pods
    release.delete([first], force=True)
    shutil.rmtree(first.dir / "volume")
    for pod in others:
        ip(f"link set {pod.namespace} nomaster")
    start_apart(release, [first])
    for pod in others:
        ip(f"link set {pod.namespace} master {release.state.name}")
    release.reconcile()


def require_hooks_passed(release):
    if release.failed_hooks:
        raise RuntimeError(f"these pods stopped although ranges needed them: {release.failed_hooks}")


def scale_to(replicas):
    """As `kubectl scale`. With Helm it is the same for a pod that terminates before the kubelet updates its files."""

    def step(release):
        release.scale(replicas)
        release.reconcile()
        require_hooks_passed(release)

    step.__name__ = f"scale_to_{replicas}"
    return step


def shrink_to_one_during_an_update(release):
    release.render(["--set=replicas=1,config.node.shutdown_deadline_s=2"])
    release.delete(release.pods, replace=True)
    require_hooks_passed(release)


def shrink_to_one_while_a_machine_is_dead(release):
    """The pod of a dead machine keeps its name, because no kubelet confirms its end."""
    _, second, third = release.pods
    ip(f"link set {third.namespace} nomaster")
    del release.endpoints[third.ordinal]
    release.scale(1)
    release.delete([second])
    release.delete([third], force=True)
    require_hooks_passed(release)


def create_an_api_key(release):
    release.pods[0].execute(["bifroctl", "keys", "add", "operator", "--role", "admin"], check=True, capture_output=True)


def change_access_rules(release):
    def allowed():
        publish = ["bifroctl", "pub", "-t", "new", "-m", "hello", "-q", "1"]
        return [pod.execute(publish, capture_output=True).returncode == 0 for pod in release.pods]

    if any(allowed()):
        raise RuntimeError("the first rules are not in force")
    release.render(["--set=auth.acl=allow all #"])
    wait_for("the reload", lambda: all(allowed()))


SCALING = "shutdown.waitSeconds=120,config.cluster.eviction_grace_s=3"
RESTARTS = [rolling_update, kill_one_pod, restart_all_pods]
SCENARIOS = {
    "parallel": ("auth.acl=allow all load", [change_access_rules, *RESTARTS]),
    "ordered": ("podManagementPolicy=OrderedReady", RESTARTS),
    "drain": ("replicas=4,shutdown.drain=true,shutdown.drainSeconds=15", RESTARTS),
    "held": ("shutdown.waitSeconds=300", [update_while_a_pod_is_down]),
    "accidents": ("config.cluster.eviction_grace_s=5", [swap_two_addresses, lose_one_volume, rolling_update]),
    "dns": ("replicas=3", [move_all_behind_stale_names]),
    "scale": (f"{SCALING},replicas=1", [grow_to_three_while_the_only_pod_is_down, scale_to(1), scale_to(3)]),
    "scale-far": (f"{SCALING},replicas=5", [create_an_api_key, *map(scale_to, (2, 1, 4)), rolling_update]),
    "scale-ordered": (f"{SCALING},podManagementPolicy=OrderedReady", [scale_to(1), scale_to(3)]),
    "scale-dead": (SCALING, [shrink_to_one_while_a_machine_is_dead, rolling_update, scale_to(3)]),
    "scale-update": (SCALING, [shrink_to_one_during_an_update, scale_to(3), lose_the_first_volume_while_cut_off]),
}


def is_whole(pod, size):
    expected = [f"cluster_members_present {size}", "ranges_unled 0", "ranges_moving 0", "nodes_unheard 0"]
    with HTTP.open(f"http://{pod.address}:9091/metrics", timeout=10) as response:
        lines = response.read().decode().splitlines()
    return all(f"bifro_{line}" in lines for line in expected)


def run(release, name, flags):
    values, steps = SCENARIOS[name]
    try:
        release.install([QUICK, f"--set={values}", *flags])
        load = Load(release.endpoints)
        load.wait_for_progress()
        for step in steps:
            begin = time.monotonic()
            step(release)
            load.wait_for_progress()
            wait_for("a whole cluster", lambda: all(is_whole(pod, len(release.pods)) for pod in release.pods))
            print(f"{name}: {step.__name__.replace('_', ' ')}: {time.monotonic() - begin:.0f} s")
        print(f"{name}: ok, all {load.verify()} acknowledged messages reached every session, QoS 2 once")
    finally:
        release.down()
