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
        "Messages are published or delivered with different QoS levels.",
        "The messages stay in order while the subscriber keeps up, except that a QoS 2 message waits for PUBREL.",
        "The messages may arrive out of order.",
        explains_ours=_is_across_qos,
    ),
    Difference(
        "A new connection takes over a persistent session and resumes it.",
        "The will of the old connection is dropped.",
        "The will is published.",
        explains_ours=lambda finding: finding.rule.startswith("differs") and _is_about_will_at_resumption(finding),
        explains_mosquitto=_is_about_will_at_resumption,
    ),
    Difference(
        "An MQTT 5 connection is taken over.",
        "The connection is closed.",
        "The client first receives DISCONNECT with 0x8E.",
        explains_ours=_is_told_of_takeover,
    ),
    Difference(
        "A message matches several filters of one client.",
        "MQTT 5: one copy for each filter. MQTT 3: one copy, whose QoS may come from any of the filters.",
        "One copy, with the highest QoS of the filters.",
        explains_ours=_is_one_best_copy,
    ),
    Difference(
        "A QoS 2 message has no subscribers (MQTT 5).",
        "PUBREC has the code 0x00.",
        "PUBREC has the code 0x10 (no matching subscribers).",
        explains_ours=_is_unheard_qos2,
    ),
    Difference(
        "The last subscriber of a topic has just unsubscribed or disconnected (MQTT 5).",
        "PUBACK has the code 0x10 immediately.",
        "For a short time, PUBACK may still have the code 0x00, although nobody receives the message.",
        explains_ours=_is_heard_by_nobody,
    ),
    Difference(
        "A retained message is published just after a SUBACK, while the broker still reads the retained messages.",
        "The subscriber receives the previous value, and then the new message as a live message.",
        "The subscriber may miss the previous value, and receive the new message twice: as retained and as live.",
        explains_ours=lambda finding: finding.rule == "retained-newer",
    ),
    # `Target.awaits_close` keeps mosquitto out of this case, so there is no finding to explain.
    Difference(
        "A client sends DISCONNECT, and immediately closes its socket or reconnects.",
        "Packets that the broker has not read yet are dropped, and the will may be published.",
        "All packets are processed, and the will is not published.",
    ),
)


def table() -> str:
    rows = [f"| {row.case} | {row.mosquitto} | {row.here} |\n" for row in DIFFERENCES]
    return "| case | mosquitto | bifro-uring |\n|---|---|---|\n" + "".join(rows)
