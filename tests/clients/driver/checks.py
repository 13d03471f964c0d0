"""What every client must get through. Each check but the first finds both peers connected, and leaves them so."""

from .faults import CheckError, Fault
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
    await stand.subscriber.end()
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


async def expect_acknowledged(stand: Stand, numbers: set[int]) -> None:
    if not await stand.wait(lambda: numbers <= stand.publisher.acked):
        raise CheckError(f"never acknowledged: {summary(numbers - stand.publisher.acked)}")


async def audit(stand: Stand, numbers: set[int], tolerated: set[Fault]) -> None:
    """All are acknowledged, all that are acknowledged arrive, and none twice: but for what is tolerated."""
    got = stand.subscriber.got
    if Fault.UNCONFIRMED not in tolerated:
        await expect_acknowledged(stand, numbers)
    owed = numbers & stand.publisher.acked
    if Fault.LOST not in tolerated and not await stand.wait(lambda: owed <= got.keys()):
        raise CheckError(f"acknowledged, but missing: {summary(owed - got.keys())}")
    await stand.wait(lambda: False, QUIET_S)
    repeated = {number for number in numbers if got[number] > 1}
    if repeated and Fault.REPEATED not in tolerated:
        raise CheckError(f"arrived more than once: {summary(repeated)}")


def summary(numbers: set[int]) -> str:
    return f"{len(numbers)} between {min(numbers)} and {max(numbers)}"


# `session` comes before any message: a subscriber that is killed forgets its part of those in flight.
CHECKS = {"connect": connect, "session": session, "flood": flood, "kill": kill}
