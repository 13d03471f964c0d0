"""What a platform team does with the chart, and what happens to it. run.sh runs this."""

import json
import os
import secrets
import tempfile
import time
import unittest
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from load import Crowd, Load
from release import CHART, PASSWORD, ROOT, Release, password_file, run, wait_for

PREVIOUS = "e4ee1b32"
# Far below shutdown.waitSeconds, which a pod uses up if it waits in vain.
PROMPT_S = 60


def skip(test: unittest.TestCase, why: str) -> None:
    print(f"SKIPPED {test.id()}: {why}")
    test.skipTest(why)


class Chart(unittest.TestCase):
    def setUp(self) -> None:
        self.release = Release()
        self.addCleanup(self.release.delete)

    @contextmanager
    def step(self, name: str, within: float | None = None) -> Iterator[None]:
        began = time.monotonic()
        try:
            yield
        except Exception:
            print(self.release.describe())
            raise
        took = time.monotonic() - began
        print(f"\n    {name}: {took:.0f} s", end=" ")
        if within:
            self.assertLess(took, within, name)

    def start(self, *values: str, chart: Path = CHART) -> None:
        with self.step("install"):
            self.release.install(*values, chart=chart)
            self.release.settle()
            self.load = Load(self.release.address)
        self.addCleanup(self.load.stop)

    @contextmanager
    def change(self, name: str) -> Iterator[None]:
        """Afterwards the cluster must be whole, and serve."""
        with self.step(name):
            yield
            self.release.settle()
            self.load.wait_for_progress()

    def verify(self, has_hooks_to_pass: bool = True) -> None:
        with self.step("verify"):
            print(f"\n    all {self.load.verify()} acknowledged messages have reached all 4 sessions", end="")
            self.assertEqual(self.release.failed_hooks() if has_hooks_to_pass else [], [])

    def refused(self, command: Callable[[], object], named: str) -> None:
        self.assertRaisesRegex(RuntimeError, named, command)

    def can_publish(self, ordinal: int, user: str, password: str = PASSWORD) -> bool:
        command = f"bifroctl pub -u {user} -P {password} -t other -m x -q 1 && echo yes; true"
        return "yes" in self.release.execute(ordinal, "sh", "-c", command)

    def test_install_and_rollout(self) -> None:
        self.start()
        release = self.release
        release.helm("test", "bifro")
        self.assertEqual(sorted(node["host"] for node in release.nodes()), sorted(release.pods()))
        self.assertNotIn("FAIL", release.ctl("doctor"))
        self.refused(lambda: release.execute(0, "env", "BIFROCTL_KEY=", "bifroctl", "clients"), "a key is needed")
        secret = json.loads(release.ctl("users", "add", "carol", "--json"))["secret"]
        self.assertTrue(self.can_publish(2, "carol", secret))
        with self.change("rollout"):
            release.kubectl("rollout", "restart", "statefulset/bifro")
        self.verify()
        with self.step("delete the namespace", within=PROMPT_S):
            release.delete()

    def test_bad_values(self) -> None:
        self.start("auth.acl=allow all load")
        release, before = self.release, self.release.uids()
        for value, named in {"auth.acl=allow all a/#/b": "acl.conf:1", "config.node.corse=1": "corse"}.items():
            self.refused(partial(release.upgrade, value), "bifro-check")
            self.assertIn(named, release.kubectl("logs", "bifro-check"))
        with self.change("rules and users change without a restart"):
            self.assertFalse(self.can_publish(0, "bob"))
            release.upgrade("auth.acl=allow all #")
            wait_for("the rules", lambda: all(self.can_publish(ordinal, "bob") for ordinal in range(3)))
            release.upgrade("checkFirst=false", "auth.acl=allow all a/#/b")
            release.set_secret("users", "passwords", password_file("alice"))
            wait_for("the removal", lambda: not any(self.can_publish(ordinal, "bob") for ordinal in range(3)))
            wait_for("the metric", lambda: "bifro_api_reload_refused 1" in release.metrics(0))
        self.assertEqual(release.uids(), before)
        with self.step("without the hook, only the first pod fails"):
            release.upgrade("auth.acl=allow all #", "config.node.corse=1")
            wait_for("the error", lambda: "corse" in release.log(2))
            release.crash(0)
            self.load.wait_for_progress()
            self.assertEqual(release.uids() | {"bifro-2": before["bifro-2"]}, before)
        with self.change("rollback"):
            release.helm("rollback", "bifro", "1")
        self.verify()

    def test_crash_during_an_upgrade(self) -> None:
        self.start()
        release = self.release
        release.set_secret("other-users", "passwords", password_file("alice"))
        with self.change("upgrade"):
            release.upgrade("auth.passwordSecret=other-users")
            # The kubelet updates the files of a pod when the pod changes.
            release.kubectl("annotate", "pods", "--all", "touched=yes")
            time.sleep(3)
            release.crash(0)
            release.kubectl("delete", "pod/bifro-1", "--wait=false")
        self.verify()

    def test_a_pod_waits_for_a_majority_and_says_so(self) -> None:
        self.start()
        release, broker = self.release, "$(cat /var/lib/bifro-uring/data/LOCK)"
        with self.change("a pod is deleted while another is stuck"):
            release.execute(0, "sh", "-c", f"kill -STOP {broker}")
            release.kubectl("delete", "pod/bifro-2", "--wait=false")
            wait_for("the reason", lambda: "preStop: the pod is terminating" in release.log(2), PROMPT_S)
            self.load.wait_for_progress()
            release.execute(0, "sh", "-c", f"kill -CONT {broker}")
        with self.change("all pods are deleted"):
            release.kubectl("delete", "pods", "--all", "--wait=false")
        self.verify()
        with self.step("uninstall", within=PROMPT_S):
            release.helm("uninstall", "bifro")
            wait_for("the pods to end", lambda: not release.pods())

    def test_previous_release(self) -> None:
        if not os.environ.get("BIFRO_RELEASED_IMAGE"):
            skip(self, "set BIFRO_RELEASED_IMAGE")
        old = Path(self.enterContext(tempfile.TemporaryDirectory()))
        run("sh", "-c", f"git -C '{ROOT}' archive {PREVIOUS}:scripts/package/chart | tar -x -C '{old}'")
        self.start(chart=old)
        release = self.release
        with self.change("upgrade, with a crash"):
            release.upgrade()
            release.crash(0)
        self.assertIn(" 0.6.", release.ctl("--version"))
        self.assertTrue(release.ctl("clients"), "the pods have the key that the upgrade has added")
        with self.change("rollback"):
            release.helm("rollback", "bifro")
        self.assertIn(" 0.5.", release.ctl("--version"))
        for tag in ("0.5.0", "0.6.0"):
            with self.change(f"the new chart with the image of {tag}"):
                release.upgrade(f"image.tag={tag}")
            self.assertIn(tag, release.ctl("--version"))
        self.verify()

    def scale(self, replicas: int) -> None:
        self.release.kubectl("scale", "statefulset/bifro", f"--replicas={replicas}")

    def test_scale(self) -> None:
        self.start()
        before = self.release.uids()
        for replicas in (5, 3):
            with self.change(f"scale to {replicas}"):
                self.release.upgrade(f"replicas={replicas}")
        self.assertEqual(self.release.uids(), before)
        self.assertIn("survives any one node", self.release.ctl("cluster"))
        with self.step("scale to 0", within=PROMPT_S):
            self.scale(0)
            wait_for("the pods to end", lambda: not self.release.pods())
        for replicas in (3, 1, 3):
            with self.change(f"scale to {replicas}"):
                self.scale(replicas)
        self.verify()

    def test_ordered_policy(self) -> None:
        self.start("podManagementPolicy=OrderedReady")
        with self.change("rollout"):
            self.release.kubectl("rollout", "restart", "statefulset/bifro")
        for replicas in (1, 3):
            with self.change(f"scale to {replicas}"):
                self.release.upgrade(f"replicas={replicas}")
        self.verify()

    def test_drain_at_each_stop(self) -> None:
        self.start("replicas=4", "shutdown.drain=true")
        with self.change("delete a pod"):
            self.release.kubectl("delete", "pod/bifro-1")
        self.assertEqual([node["draining"] for node in self.release.nodes()], [False] * 4)
        with self.change("scale to 1 during an upgrade"):
            self.release.upgrade("replicas=1", "config.node.drain_per_s=500")
        self.verify()

    def test_dead_machine(self) -> None:
        if "KUBE_STATE" not in os.environ:
            skip(self, "only a machine of kube.sh can be killed")
        self.start()
        release, kube = self.release, f"{os.environ['KUBE_STATE']}/kube.sh"
        # The load goes through the first node.
        name, pod = next(item for item in release.pods().items() if item[1]["spec"]["nodeName"] != "node1")
        number = pod["spec"]["nodeName"].removeprefix("node")
        with self.step("the others go on"):
            run(kube, "_crash", number)
            self.addCleanup(run, kube, "_boot", number)
            self.load.wait_for_progress()
        with self.change("the pod moves"):
            release.kubectl("cordon", f"node{number}")
            self.addCleanup(release.kubectl, "uncordon", f"node{number}")
            release.kubectl("delete", f"pod/{name}", "--force")
        self.verify()

    def remove_lost_nodes(self, count: int, ordinal: int) -> None:
        def lost() -> list[str]:
            return [node["id"] for node in self.release.nodes(ordinal) if node["status"] not in ("alive", "lost")]

        wait_for("the new nodes", lambda: sum(node["status"] == "alive" for node in self.release.nodes(ordinal)) == 3)
        wait_for("the lost nodes", lambda: len(lost()) == count)
        for node in lost():
            wait_for("the removal", partial(self.release.ctl, "node", "remove", node, "--lost", ordinal=ordinal))

    def test_lost_volumes(self) -> None:
        self.start()
        release = self.release
        cluster = json.loads(release.ctl("cluster", "--json"))["cluster"]
        with self.change("one lost volume"):
            release.lose_volumes(0)
        self.assertRegex(release.ctl("cluster", ordinal=1), r"(?m)^host bifro-0: n\d+ n\d+$")
        with self.change("its removal"):
            self.remove_lost_nodes(1, ordinal=1)
        self.verify(has_hooks_to_pass=False)
        release.ctl("users", "add", "carol")
        with self.step("two lost volumes, and the third pod is late"):
            release.execute(2, "sh", "-c", "kill -STOP $(cat /var/lib/bifro-uring/data/LOCK)")
            release.lose_volumes(0, 1)
            wait_for("the first pod to wait", lambda: "waiting for all seeds" in release.log(0))
            release.kubectl("delete", "pod/bifro-2", "--grace-period=1")
            self.remove_lost_nodes(2, ordinal=2)
            release.ctl("range", "recover", "--all", "--accept-loss", ordinal=2)
            release.settle()
        self.assertEqual(json.loads(release.ctl("cluster", "--json"))["cluster"], cluster)
        self.assertIn("carol", release.ctl("users"))
        self.assertIn("subscriber-3", release.ctl("sessions"))

    def test_new_secret(self) -> None:
        self.start()
        release = self.release
        release.set_secret("next", "secret", secrets.token_hex(16))
        self.refused(lambda: release.upgrade("cluster.existingSecret=next"), "first set cluster.acceptedSecret=next")
        for own, accepted in [("", "next"), ("next", "bifro"), ("next", "")]:
            with self.change(f"secret {own!r}, accepted {accepted!r}"):
                release.upgrade(f"cluster.existingSecret={own}", f"cluster.acceptedSecret={accepted}")
            self.assertIn("bifro_cluster_handshakes_refused_total 0", release.metrics(2))
        self.refused(lambda: release.get("secret/bifro"), "not found")
        self.verify()

    def test_rebalance(self) -> None:
        self.start()
        release, crowd = self.release, Crowd(self.release.address, 150)
        self.addCleanup(crowd.stop)
        wait_for("the devices", crowd.is_connected)
        with self.change("rollout"):
            release.kubectl("rollout", "restart", "statefulset/bifro")
        wait_for("the devices", crowd.is_connected)
        before, connects = sorted(node["load"]["connections"] for node in release.nodes()), crowd.connects.copy()
        with self.change("rebalance"):
            release.ctl("cluster", "rebalance")
            wait_for("the devices", crowd.is_connected)
        after, moved = sorted(node["load"]["connections"] for node in release.nodes()), crowd.connects - connects
        print(f"\n    from {before} to {after}: {len(moved)} devices have reconnected {moved.total()} times", end="")
        self.assertGreater(before[-1], 1.2 * before[0])
        self.assertLessEqual(after[-1], 1.2 * after[0])
        self.assertLessEqual(len(moved), 1.5 * sum(max(0, count - sum(before) / 3) for count in before))
        self.refused(lambda: release.ctl("retained", "get", "wills"), "no retained")
        self.verify()

    def run_job(self, name: str) -> str:
        job = f"{name}-{secrets.token_hex(2)}"
        self.release.kubectl("create", "job", job, f"--from=cronjob/bifro-{name}")
        self.release.kubectl("wait", f"job/{job}", "--for=jsonpath={.status.conditions[0].type}", "--timeout=180s")
        return self.release.kubectl("logs", f"job/{job}")

    def test_restore_after_the_loss_of_everything(self) -> None:
        self.start("backup.enabled=true")
        release = self.release
        self.load.stop_publishers()
        with self.step("backup"):
            self.assertIn("verified /backups/", self.run_job("backup"))
            self.assertNotIn("bifro_api_backup_timestamp_seconds 0", release.metrics(2))
            piped = release.ctl("backup", "-")
        for subscriber in self.load.subscribers:
            subscriber.online = False
        with self.step("restore"):
            release.helm("uninstall", "bifro")
            release.kubectl("delete", *(f"pvc/data-bifro-{ordinal}" for ordinal in range(3)))
            release.install("backup.enabled=true")
            release.settle()
            cut = piped[: len(piped) // 2]
            self.refused(lambda: release.execute(0, "bifroctl", "restore", "-", stdin=cut), "ends too early")
            self.assertIn("restored: 6 sessions", self.run_job("restore"))
        # What was on its way during the backup may come again.
        self.load.subscribers, connected = self.load.subscribers[2:], self.load.subscribers[:2]
        for subscriber in connected:
            subscriber.stop()
        self.verify()

    def test_salvage(self) -> None:
        release, data = self.release, "/var/lib/bifro-uring/data"
        self.start("replicas=1")
        self.load.stop()
        with self.step("damage"):
            release.ctl("users", "add", "carol")
            damage = (
                f"for f in {data}/wal/*.raftlog; do dd if=/dev/urandom of=$f bs=64 count=1 seek=64 conv=notrunc; done"
            )
            release.execute(0, "sh", "-c", damage)
            release.crash(0)
            wait_for("the advice", lambda: "--salvage" in release.log(0))
        with self.step("salvage"):
            release.upgrade("salvage=true")
            release.settle()
            self.assertIn("the rest is saved", release.log(0, "salvage"))
            release.upgrade("salvage=false")
            release.settle()
        self.assertIn("carol", release.ctl("users"))
