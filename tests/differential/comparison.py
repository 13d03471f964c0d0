"""Compares an outcome with mosquitto's, in those facts in which the script leaves no choice."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from .expectations import may_be_read, retained_choices, subscriptions_for, subscriptions_to
from .model import Change, Model, Sending, Session, is_before, is_effective
from .outcome import Finding, Outcome
from .steps import Connect


@dataclass(frozen=True)
class Fact:
    rule: str
    subject: str
    value: tuple[int, ...]
    sendings: tuple[Sending, ...] = ()


def _answers(outcome: Outcome, session: Session) -> Iterator[Fact]:
    # What UNSUBACK says depends on all earlier changes.
    are_changes_certain = all(map(is_effective, session.changes))
    for link in session.links:
        seen = outcome.on(link)
        for step, action in {action.step: action for action in link.actions if action.is_answered}.items():
            if isinstance(action, Change) and are_changes_certain:
                yield Fact("differs-in-answer", f"the reason code for step {step + 1}", (seen.codes[step],))
        if isinstance(link.end, Connect):
            code = () if seen.disconnect_code is None else (seen.disconnect_code,)
            yield Fact("differs-in-takeover", f"the DISCONNECT for the connection of step {link.step + 1}", code)


def _acknowledgements(model: Model, outcome: Outcome) -> Iterator[Fact]:
    """The reason code says whether anybody has subscribed, so that must be settled."""
    for step, sending in {sending.step: sending for sending in model.sendings.values()}.items():
        found = [(session, subscriptions_for(session, sending)) for session in model.sessions]
        is_heard = any(session.lasts and subscriptions.sure for session, subscriptions in found)
        if sending.is_answered and (is_heard or not any(subscriptions.possible for _, subscriptions in found)):
            code = outcome.on(sending.link).codes[step]
            yield Fact("differs-in-puback", f"the reason code for step {step + 1}", (code,), (sending,))


def _copies(model: Model, outcome: Outcome, session: Session) -> Iterator[Fact]:
    """How many copies of a message arrive, and with which QoS. Reconnects leave that open."""
    if not session.lasts or len(session.links) > 1:
        return
    copies: dict[tuple[str, bool], list[int]] = defaultdict(list)
    for got in outcome.messages_of(session):
        copies[got.name, got.retain].append(got.qos)
    for name, sending in model.sendings.items():
        found = subscriptions_for(session, sending)
        if is_effective(sending) and found.sure == found.possible:
            rule = "differs-in-overlap" if len(found.sure) > 1 else "differs-in-copies"
            subject = f"the QoS of each live copy of {name} for {session.client}"
            yield Fact(rule, subject, tuple(sorted(copies[name, False])), (sending,))
        if sending.message.retain and _is_retained_settled(model, session, sending.message.topic):
            subject = f"the QoS of each retained copy of {name} for {session.client}"
            values = tuple(model.retained[sending.message.topic])
            yield Fact("differs-in-retained", subject, tuple(sorted(copies[name, True])), values)


def _is_retained_settled(model: Model, session: Session, topic: str) -> bool:
    for change in subscriptions_to(session, topic):
        choices = retained_choices(model, change, topic)
        if len(choices) > 1 or not all(is_effective(sending) and is_before(sending, change) for sending in choices):
            return False
        if any(may_be_read(model, change, sending) for sending in model.retained[topic]):
            return False
    return True


def _facts(model: Model, outcome: Outcome) -> Iterator[Fact]:
    yield from _acknowledgements(model, outcome)
    for session in model.sessions:
        yield from _answers(outcome, session)
        yield from _copies(model, outcome, session)


def _shown(value: tuple[int, ...]) -> str:
    return ", ".join(str(number) if number < 10 else f"0x{number:02X}" for number in value) or "none"


def deviations(model: Model, ours: Outcome, theirs: Outcome) -> list[Finding]:
    """Both outcomes must be of scripts that were played to their end."""
    found = []
    for fact, reference in zip(_facts(model, ours), _facts(model, theirs), strict=True):
        if fact.value != reference.value:
            text = f"{fact.subject}: {_shown(fact.value)} here, {_shown(reference.value)} with mosquitto"
            may_heal = len(fact.value) < len(reference.value)
            found.append(Finding(fact.rule, text, may_heal, fact.sendings, (fact.value, reference.value)))
    return found
