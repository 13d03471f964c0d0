"""What every client must get through.

Each check but the first finds the publisher and the subscriber connected, and leaves them so.
"""

from .client import TOPIC
from .faults import CheckError, DeliveryError, Fault
from .peer import Peer
from .stand import Stand

# More than a window of messages in flight.
BATCH = 200
FLOOD = 5000
# The parts of a flood that are through, and under way, at the kill. MQTT.js repeats the latter one at a time.
THROUGH = 2000
UNDER_WAY = 800
# How long nothing new must happen before copies are counted.
QUIET_S = 0.3


async def connect(stand: Stand, _tolerated: set[Fault]) -> None:
    await stand.start_broker()
    for peer in stand.peers:
        await stand.start_peer(peer)
    await stand.expect("the publisher connects", lambda: stand.publisher.connections > 0)
    await stand.expect("the subscriber gets SUBACK", lambda: stand.subscriber.is_subscribed)


async def session(stand: Stand, tolerated: set[Fault]) -> None:
    await stand.subscriber.end(stand.case.client.stop_signal)
    numbers = stand.publish(BATCH)
    await expect_acknowledged(stand, numbers)
    await stand.start_peer(stand.subscriber)
    await audit(stand, numbers, tolerated)


async def flood(stand: Stand, tolerated: set[Fault]) -> None:
    await audit(stand, stand.publish(FLOOD), tolerated)


async def kill(stand: Stand, tolerated: set[Fault]) -> None:
    middle = len(stand.subscriber.got) + THROUGH + BATCH
    numbers = stand.publish(THROUGH)
    await expect_acknowledged(stand, numbers)
    numbers |= stand.publish(UNDER_WAY)
    await stand.expect("the flood goes on", lambda: len(stand.subscriber.got) >= middle)
    await stand.broker.kill()
    before = {peer: peer.connections for peer in stand.peers}
    if Fault.UNUSABLE in stand.case.tolerated("session"):
        stand.subscriber.is_subscribed = False
    numbers |= stand.publish(BATCH)
    await stand.start_broker()
    await stand.expect("both connect again", lambda: all(peer.connections > before[peer] for peer in stand.peers))
    await stand.expect("the subscriber gets SUBACK", lambda: stand.subscriber.is_subscribed)
    await audit(stand, stand.publish(FLOOD - len(numbers)), tolerated & {Fault.REPEATED})
    await audit(stand, numbers, tolerated | {Fault.REPEATED} if stand.case.qos == 1 else tolerated)


async def group(stand: Stand, tolerated: set[Fault]) -> None:
    members = await stand.add_subscribers(["member1", "member2"], f"$share/g/{TOPIC}")
    numbers = stand.publish(BATCH)
    await audit(stand, numbers, tolerated, members)
    if not all(numbers & member.got.keys() for member in members):
        raise CheckError("one member has received everything")


async def worker(stand: Stand, tolerated: set[Fault]) -> None:
    """The worker finds a backlog, and then gets new jobs. A second one would idle: all jobs have the same key."""

    def status(field: str) -> int:
        return stand.broker.call("GET", "queue?name=jobs")[field]

    # All jobs have one key, so a worker that answers in batches must do without their order.
    batch = stand.case.client.jobs_per_worker
    queue = {"name": "jobs", "filters": [TOPIC], "jobs_per_worker": batch, "keep_order": batch is None}
    stand.broker.call("PUT", "queue", queue)
    numbers = stand.publish(BATCH // 2)
    await expect_acknowledged(stand, numbers)
    await stand.expect("the queue has the jobs", lambda: status("messages") >= len(numbers))
    workers = await stand.add_subscribers(["worker"], f"$share/$queue:jobs/{TOPIC}")
    await audit(stand, numbers | stand.publish(BATCH // 2), tolerated, workers)
    await stand.expect("the queue becomes empty", lambda: status("messages") == 0)
    if dead_letters := status("dead_letters"):
        raise CheckError(f"{dead_letters} jobs have become dead letters")


async def expect_acknowledged(stand: Stand, numbers: set[int]) -> None:
    if not await stand.wait(lambda: numbers <= stand.publisher.acked):
        raise CheckError(f"never acknowledged: {summary(numbers - stand.publisher.acked)}")


async def audit(stand: Stand, numbers: set[int], tolerated: set[Fault], receivers: list[Peer] | None = None) -> None:
    """All are acknowledged, all that are acknowledged arrive, and none twice: but for what is tolerated."""
    counts = [peer.got for peer in receivers or [stand.subscriber]]

    def missing() -> set[int]:
        return owed.difference(*counts)

    if Fault.UNCONFIRMED not in tolerated:
        await expect_acknowledged(stand, numbers)
    owed = numbers & stand.publisher.acked
    if Fault.LOST not in tolerated and not await stand.wait(lambda: not missing()):
        raise DeliveryError(f"acknowledged, but missing: {summary(missing())}")
    await stand.wait(lambda: False, QUIET_S)
    repeated = {number for number in numbers if sum(got[number] for got in counts) > 1}
    if repeated and Fault.REPEATED not in tolerated:
        raise DeliveryError(f"arrived more than once: {summary(repeated)}")


def summary(numbers: set[int]) -> str:
    return f"{len(numbers)} between {min(numbers)} and {max(numbers)}"


# `session` comes before any message: a subscriber that is killed forgets its part of those in flight.
# `group` and `worker` come last: their sessions and their queue would take part in every later check.
CHECKS = {"connect": connect, "session": session, "flood": flood, "kill": kill, "group": group, "worker": worker}
