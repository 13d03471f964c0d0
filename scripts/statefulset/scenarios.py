"""What Kubernetes does to a StatefulSet, under load. After each step the cluster must be whole and serve again."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor

from load import Load
from pod import HTTP, wait_for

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


def scale_up_to_four(release):
    release.render(["--set=replicas=4"])
    release.reconcile()


def drain_one_and_scale_down(release):
    release.pods[-1].execute(["bifroctl", "node", "drain"], check=True, capture_output=True, timeout=120)
    release.render([f"--set=replicas={len(release.pods) - 1}"])
    release.reconcile()


def change_access_rules(release):
    def allowed():
        publish = ["bifroctl", "pub", "-t", "new", "-m", "hello", "-q", "1"]
        return [pod.execute(publish, capture_output=True).returncode == 0 for pod in release.pods]

    if any(allowed()):
        raise RuntimeError("the first rules are not in force")
    release.render(["--set=auth.acl=allow all #"])
    wait_for("the reload", lambda: all(allowed()))


RESTARTS = [rolling_update, kill_one_pod, restart_all_pods]
SCENARIOS = {
    "parallel": ("auth.acl=allow all load", [change_access_rules, *RESTARTS]),
    "ordered": ("podManagementPolicy=OrderedReady", RESTARTS),
    "drain": ("replicas=4,shutdown.drain=true,shutdown.drainSeconds=15", RESTARTS),
    "held": ("shutdown.waitSeconds=300", [update_while_a_pod_is_down]),
    "accidents": ("config.cluster.eviction_grace_s=5", [swap_two_addresses, lose_one_volume, rolling_update]),
    "dns": ("replicas=3", [move_all_behind_stale_names]),
    "scale": ("replicas=1,cluster.seeds=1", [scale_up_to_four, drain_one_and_scale_down, rolling_update]),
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
