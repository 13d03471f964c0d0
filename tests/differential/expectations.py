"""Which messages a session must get, and which it may get, by the model alone."""

from dataclasses import dataclass

from .model import Change, Model, Sending, Session, is_before, is_effective
from .steps import matches

# A filter that matches no more retained topics than this gets them in one page.
PAGE_TOPICS_MIN = 32


@dataclass(frozen=True)
class Subscriptions:
    """Those that may be in force when a message is routed, and those among them that must be."""

    possible: list[Change]
    sure: list[Change]


def subscriptions_to(session: Session, topic: str) -> list[Change]:
    return [change for change in session.changes if change.qos is not None and matches(change.filter, topic)]


def subscriptions_for(session: Session, sending: Sending) -> Subscriptions:
    found = Subscriptions([], [])
    for change in subscriptions_to(session, sending.message.topic):
        later = _successors(change)
        if is_before(sending, change) or any(is_effective(other) and is_before(other, sending) for other in later):
            continue
        found.possible.append(change)
        stays = all(is_before(sending, other) for other in later if other.qos is None)
        if is_effective(change) and is_before(change, sending) and stays:
            found.sure.append(change)
    return found


def _successors(change: Change) -> list[Change]:
    """What may replace or remove a subscription."""
    return [
        other for other in change.link.session.changes if other.filter == change.filter and other.step > change.step
    ]


def is_kept(change: Change) -> bool:
    """Whether a subscription is in force when the script ends."""
    is_removed = any(other.qos is None for other in _successors(change))
    return change.link.session.lasts and is_effective(change) and not is_removed


def _can_rely_on(session: Session, step: int, qos: int) -> bool:
    """Whether a delivery must arrive that begins at `step`. One of QoS 0 may be lost with a connection."""
    return session.lasts and (qos > 0 or session.links[-1].step < step)


def must_get(session: Session, sending: Sending) -> bool:
    found = subscriptions_for(session, sending)
    if not found.sure or not is_effective(sending):
        return False
    qos = min(sending.message.qos, *(change.qos or 0 for change in found.possible))
    return _can_rely_on(session, sending.step, qos)


def retained_choices(model: Model, change: Change, topic: str) -> list[Sending]:
    """The messages that may be retained for `topic` when a SUBSCRIBE takes effect, those that clear it included."""
    early = [sending for sending in model.retained[topic] if not is_before(change, sending)]
    settled = [sending for sending in early if is_effective(sending) and is_before(sending, change)]
    return [sending for sending in early if not any(is_before(sending, other) for other in settled)]


def may_be_read(model: Model, change: Change, sending: Sending) -> bool:
    """Whether a later message may be stored before the retained ones are read. Its own connection waits for a page."""
    is_paged = sum(matches(change.filter, topic) for topic in model.retained) > PAGE_TOPICS_MIN
    return sending.message.retain and is_before(change, sending) and (is_paged or sending.link is not change.link)


def retained_owed(model: Model, change: Change) -> dict[str, list[Sending]]:
    """The topics for which a SUBSCRIBE must bring a value, each with the values that will do."""
    owed: dict[str, list[Sending]] = {}
    if change.qos is None or not is_effective(change):
        return owed
    # After UNSUBSCRIBE, MQTT lets a broker stop. Ours goes on, but only on the same connection.
    if change.link is not change.link.session.links[-1] and not is_kept(change):
        return owed
    for topic in (topic for topic in model.retained if matches(change.filter, topic)):
        choices = retained_choices(model, change, topic)
        is_set = any(is_effective(sending) and is_before(sending, change) for sending in model.retained[topic])
        if is_set and all(sending.message.payload for sending in choices):
            qos = min(change.qos, *(sending.message.qos for sending in choices))
            if _can_rely_on(change.link.session, change.step, qos):
                owed[topic] = choices
    return owed
