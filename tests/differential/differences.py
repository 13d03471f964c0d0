"""The intended differences from mosquitto. docs/from-mosquitto.md shows this list, and a test holds the two equal."""

from collections.abc import Callable
from dataclasses import dataclass

from .outcome import Finding
from .steps import Connect, Start


def _never(_finding: Finding) -> bool:
    return False


@dataclass(frozen=True)
class Difference:
    """A row of the table, and the findings that it explains: in our outcomes, and in mosquitto's."""

    case: str
    mosquitto: str
    here: str
    explains_ours: Callable[[Finding], bool] = _never
    explains_mosquitto: Callable[[Finding], bool] = _never


def _is_about_will_at_resumption(finding: Finding) -> bool:
    ends = [(sending.link.session, sending.link.end) for sending in finding.sendings if sending.is_will]
    return any(old.is_persistent and isinstance(end, Connect) and end.start is Start.RESUME for old, end in ends)


def _is_across_qos(finding: Finding) -> bool:
    return finding.rule == "order-across-qos"


def _is_one_best_copy(finding: Finding) -> bool:
    if finding.rule != "differs-in-overlap":
        return False
    ours, theirs = finding.values
    return len(ours) == 1 and max(theirs, default=0) <= ours[0] <= finding.sendings[0].message.qos


def _is_unheard_qos2(finding: Finding) -> bool:
    is_unheard = finding.rule == "differs-in-puback" and finding.values == ((0x10,), (0,))
    return is_unheard and finding.sendings[0].message.qos == 2


def _is_heard_by_nobody(finding: Finding) -> bool:
    return finding.rule == "differs-in-puback" and finding.values == ((0,), (0x10,))


def _is_told_of_takeover(finding: Finding) -> bool:
    return finding.rule == "differs-in-takeover" and finding.values == ((0x8E,), ())


DIFFERENCES = (
    Difference(
        "messages that differ in QoS, as published or as delivered",
        "keep their order while the subscriber keeps up, except that QoS 2 waits for PUBREL",
        "may overtake each other",
        explains_ours=_is_across_qos,
    ),
    Difference(
        "a persistent session is taken over and resumed",
        "the old connection's will is dropped",
        "the will is published",
        explains_ours=lambda finding: finding.rule.startswith("differs") and _is_about_will_at_resumption(finding),
        explains_mosquitto=_is_about_will_at_resumption,
    ),
    Difference(
        "a connection of MQTT 5 is taken over",
        "it is closed",
        "it gets DISCONNECT with 0x8E first",
        explains_ours=_is_told_of_takeover,
    ),
    Difference(
        "several filters of a client match a message",
        "MQTT 5: a copy for each filter. MQTT 3: one copy, with the QoS of any of them",
        "one copy, with the highest QoS",
        explains_ours=_is_one_best_copy,
    ),
    Difference(
        "nobody subscribes to a message of QoS 2 (MQTT 5)",
        "PUBREC has 0x00",
        "PUBREC has 0x10, as PUBACK has",
        explains_ours=_is_unheard_qos2,
    ),
    Difference(
        "the last subscriber of a topic has just unsubscribed or left (MQTT 5)",
        "PUBACK has 0x10 at once",
        "it may have 0x00 for a moment, though nobody gets the message",
        explains_ours=_is_heard_by_nobody,
    ),
    Difference(
        "a retained message is published just after a SUBACK, while the retained messages are still read",
        "it arrives live, after the value before it",
        "it may also arrive as the retained message, in place of that value",
        explains_ours=lambda finding: finding.rule == "retained-newer",
    ),
    # `Target.awaits_close` keeps mosquitto out of this case, so there is no finding to explain.
    Difference(
        "a client sends DISCONNECT, and closes its socket or connects again at once",
        "packets that were not read yet are dropped, and the will may be published",
        "all packets are handled, and no will is published",
    ),
)


def table() -> str:
    rows = [f"| {row.case} | {row.mosquitto} | {row.here} |\n" for row in DIFFERENCES]
    return "| case | mosquitto | here |\n|---|---|---|\n" + "".join(rows)
