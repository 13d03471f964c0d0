"""What every outcome must obey, whatever mosquitto does. Each rule looks at one session."""

from collections import Counter
from collections.abc import Callable, Iterator

from .expectations import (
    is_kept,
    may_be_read,
    must_get,
    retained_choices,
    retained_owed,
    subscriptions_for,
    subscriptions_to,
)
from .model import Change, Model, Sending, Session, is_before, is_effective
from .outcome import Finding, Outcome
from .steps import Connect, Message

Rule = Callable[[Model, Outcome, Session], Iterator[Finding]]


def _arrivals(model: Model, outcome: Outcome, session: Session) -> list[tuple[Message, Sending]]:
    """The messages that the script has sent, as they arrived. `nothing_unasked` reports the others."""
    known = (message for message in outcome.messages_of(session) if message.name in model.sendings)
    return [(message, model.sendings[message.name]) for message in known]


def in_order(model: Model, outcome: Outcome, session: Session) -> Iterator[Finding]:
    """Live messages arrive in the order in which they took effect. Repetitions do not count."""
    firsts = dict.fromkeys((got.qos, sending) for got, sending in _arrivals(model, outcome, session) if not got.retain)
    earlier: list[tuple[int, Sending]] = []
    for qos, late in firsts:
        for early_qos, early in earlier:
            if is_before(late, early):
                text = f"{session.client} got {early.message.name} before {late.message.name}"
                is_alike = (early_qos, early.message.qos) == (qos, late.message.qos)
                yield Finding(
                    _kind_of_order(late, early) if is_alike else "order-across-qos", text, False, (late, early)
                )
                break
        earlier.append((qos, late))


def _kind_of_order(first: Sending, second: Sending) -> str:
    if first.is_will or second.is_will:
        return "order-of-will"
    return "order" if first.link is second.link else "order-across-connections"


def nothing_missing(model: Model, outcome: Outcome, session: Session) -> Iterator[Finding]:
    """A message arrives if it is published while a subscription must be in force."""
    live = {message.name for message in outcome.messages_of(session) if not message.retain}
    for name, sending in model.sendings.items():
        if name not in live and must_get(session, sending):
            yield Finding(_kind_of_loss(session, sending), f"{session.client} did not get {name}", True, (sending,))


def _kind_of_loss(session: Session, sending: Sending) -> str:
    if sending.is_will:
        return "missing-will"
    if sending.link.end and not sending.is_answered:
        return "missing-before-disconnect"
    return "missing" if any(map(is_kept, subscriptions_for(session, sending).sure)) else "missing-before-unsubscribe"


def nothing_unasked(model: Model, outcome: Outcome, session: Session) -> Iterator[Finding]:
    """A live message needs a subscription, and a will needs a connection that has ended without DISCONNECT."""
    wills = {link.connect.will.name for link in model.links if link.connect.will}
    for got in outcome.messages_of(session):
        sending = model.sendings.get(got.name)
        if sending is None and got.name in wills:
            yield Finding("will-not-due", f"{session.client} got the will {got.name}, which was not due")
        elif sending is None or sending.message.topic != got.topic:
            yield Finding("unknown-message", f"{session.client} got {got}, which nobody has published")
        elif not got.retain and not subscriptions_for(session, sending).possible:
            is_early = any(is_before(sending, change) for change in subscriptions_to(session, got.topic))
            rule, when = ("before-subscribe", "before it subscribed") if is_early else ("not-subscribed", "for others")
            yield Finding(rule, f"{session.client} got {got.name}, which was published {when}", False, (sending,))


def no_duplicates(model: Model, outcome: Outcome, session: Session) -> Iterator[Finding]:
    """Each filter brings one copy at most. Only QoS 1 may be repeated, on a later connection."""
    copies = Counter(
        (got.name, link.step if got.qos == 1 else None)
        for link in session.links
        for got in outcome.on(link).messages
        if not got.retain and got.name in model.sendings
    )
    for (name, _), count in copies.items():
        if count > 1 and count > len({c.filter for c in subscriptions_for(session, model.sendings[name]).possible}):
            yield Finding("duplicate", f"{session.client} got {name} {count} times")


def retained_is_current(model: Model, outcome: Outcome, session: Session) -> Iterator[Finding]:
    """A message with the RETAIN flag was the topic's value when one of the session's SUBSCRIBEs took effect."""
    for got, sending in _arrivals(model, outcome, session):
        changes = subscriptions_to(session, got.topic) if got.retain else None
        if changes is not None and not any(sending in retained_choices(model, c, got.topic) for c in changes):
            text = f"{session.client} got {got.name} as retained, which was not the value when it subscribed"
            rule = "retained-newer" if any(may_be_read(model, c, sending) for c in changes) else "retained-wrong"
            yield Finding(rule, text, False, tuple(model.retained[got.topic]))


def retained_come_first(model: Model, outcome: Outcome, session: Session) -> Iterator[Finding]:
    """A SUBSCRIBE brings a value for each retained topic, before anything that its client publishes after SUBACK.

    When a connection ends, its unsent retained messages join the end of the queue. So they may follow a message that
    is in the queue by then.
    """
    arrivals = _arrivals(model, outcome, session)
    places: dict[Sending, int] = {}
    for place, (_, sending) in enumerate(arrivals):
        places.setdefault(sending, place)
    for change in session.changes:
        own = ((at, it) for at, (got, it) in enumerate(arrivals) if not got.retain and _follows(change, it))
        prompt = ((at, it) for at, it in own if arrivals[at][0] in outcome.on(it.link).messages)
        marker_at, marker = next(prompt, (0, None))
        for topic, choices in retained_owed(model, change).items():
            first = min((places[sending] for sending in choices if sending in places), default=None)
            if first is None:
                rule = "retained-missing" if change.link.end is None else "retained-missing-after-resume"
                if any(got.retain and got.topic == topic and may_be_read(model, change, it) for got, it in arrivals):
                    rule = "retained-newer"
                text = f"{session.client} got no retained message of {topic} for step {change.step + 1}"
                yield Finding(rule, text, True, tuple(choices))
            elif marker and marker_at < first:
                text = f"{session.client} got its own {marker.message.name} before the retained message of {topic}"
                yield Finding("retained-late", text, False, (marker,))


def _follows(change: Change, sending: Sending) -> bool:
    return sending.link.session is change.link.session and change.is_answered and change.done < sending.step


def ends_with_newest(model: Model, outcome: Outcome, session: Session) -> Iterator[Finding]:
    """A subscriber never ends with a retained value that its publisher has replaced."""
    lasts = {got.topic: sending for got, sending in _arrivals(model, outcome, session)}
    for topic, last in lasts.items():
        kept = [change for change in subscriptions_to(session, topic) if is_kept(change)]
        for newer in model.retained.get(topic, []) if last.message.retain else []:
            is_replacement = newer.link.connect.client == last.link.connect.client and is_before(last, newer)
            if is_replacement and is_effective(newer) and _learns_of(model, session, kept, newer):
                text = f"{session.client} ends with {last.message.name}, which {newer.message.name} has replaced"
                rule = "stale" if last.message.qos == newer.message.qos else "stale-across-qos"
                yield Finding(rule, text, True, (last, newer))
                break


def _learns_of(model: Model, session: Session, kept: list[Change], newer: Sending) -> bool:
    """Whether the session must get `newer` or a later value, either live or as a retained message."""
    if must_get(session, newer):
        return bool(kept)
    # No retained message says that a topic was cleared, and what an earlier connection was sent may be lost.
    is_cleared = not all(sending.message.payload for sending in model.retained[newer.message.topic])
    return not is_cleared and any(change.link is session.links[-1] for change in kept)


def one_connection(_model: Model, outcome: Outcome, session: Session) -> Iterator[Finding]:
    """A connection that is taken over is closed, and CONNACK says whether the session was there."""
    for link in session.links:
        seen, name = outcome.on(link), f"{session.client}'s connection of step {link.step + 1}"
        if isinstance(link.end, Connect) and not seen.is_closed:
            yield Finding("not-taken-over", f"{name} stays open beside the next one", True)
        if seen.is_session_present != (link is not session.links[0]):
            yield Finding("session-present", f"{name} has Session Present = {int(seen.is_session_present)}")


RULES: tuple[Rule, ...] = (
    in_order,
    nothing_missing,
    nothing_unasked,
    no_duplicates,
    retained_is_current,
    retained_come_first,
    ends_with_newest,
    one_connection,
)


def violations(model: Model, outcome: Outcome) -> list[Finding]:
    if outcome.failure:
        return [outcome.failure]
    return [finding for session in model.sessions for rule in RULES for finding in rule(model, outcome, session)]
