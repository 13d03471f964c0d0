"""What a script settles by itself: which packets must take effect, and which before which.

Everything else is a race, in which the broker has the choice. The model looks at no outcome and at no clock.
"""

import math
from collections import defaultdict
from dataclasses import dataclass, field

from .steps import (
    Connect,
    Disconnect,
    Drop,
    Message,
    Publish,
    Receive,
    Script,
    Start,
    Step,
    Subscribe,
    Unsubscribe,
    Wait,
    matches,
)


@dataclass(eq=False)
class Session:
    client: str
    is_persistent: bool
    links: list[Link] = field(default_factory=list)
    changes: list[Change] = field(default_factory=list)

    @property
    def lasts(self) -> bool:
        """Whether it is connected when the script ends."""
        return self.links[-1].end is None


@dataclass(eq=False)
class Link:
    """One connection. `step` is the index of its CONNECT, and `end` is the step that ends it."""

    step: int
    connect: Connect
    session: Session
    end: Disconnect | Drop | Connect | None = None
    actions: list[Action] = field(default_factory=list)


@dataclass(eq=False, kw_only=True)
class Action:
    """A packet or a will. It is complete for all clients after the step `done`, and may be lost unless `is_certain`."""

    link: Link
    step: int
    place: int
    done: float = math.inf
    is_certain: bool = False
    is_answered: bool = False


@dataclass(eq=False, kw_only=True)
class Sending(Action):
    message: Message
    is_will: bool = False


@dataclass(eq=False, kw_only=True)
class Change(Action):
    """A SUBSCRIBE, or without `qos` an UNSUBSCRIBE."""

    filter: str
    qos: int | None


def _needs_release(action: Action) -> bool:
    """A broker may hold a PUBLISH of QoS 2 back until PUBREL, which the client sends behind its later packets."""
    return isinstance(action, Sending) and action.message.qos == 2 and not action.is_will


def is_before(first: Action, second: Action) -> bool:
    """Whether `first` must take effect before `second`, provided that both do."""
    if first.done < second.step:
        return True
    if first.link is second.link:
        return first.place < second.place and (_needs_release(second) or not _needs_release(first))
    if first.link.connect.client != second.link.connect.client or first.link.step > second.link.step:
        return False
    return first.is_certain and not _needs_release(first)


class Model:
    """Leaves out the steps that cannot be played, so that any part of a script is a script.

    Then it adds steps, so that all sessions are connected and all packets are answered in the end.
    """

    def __init__(self, script: Script) -> None:
        self.links: list[Link] = []
        self.sendings: dict[str, Sending] = {}
        self.retained: dict[str, list[Sending]] = defaultdict(list)
        self._steps: list[Step] = []
        self._latest: dict[str, Link] = {}
        for step in script:
            self._add(step)
        self.script: Script = tuple(self._steps)
        for client, link in list(self._latest.items()):
            if link.end and link.session.is_persistent:
                self._add(Connect(client, link.connect.version, Start.RESUME, link.connect.node))
            self._add(Wait(client))
        self.played: Script = tuple(self._steps)
        self.sessions = list(dict.fromkeys(link.session for link in self.links))

    def _add(self, step: Step) -> None:
        link = self._latest.get(step.client)
        if isinstance(step, Connect):
            self._connect(step, link)
        elif link is None or link.end or not self._act(step, link):
            return
        self._steps.append(step)

    def _act(self, step: Step, link: Link) -> bool:
        now = len(self._steps)
        match step:
            case Publish():
                for message in step.messages():
                    self._send(link, message)
            case Subscribe() | Unsubscribe():
                qos = step.qos if isinstance(step, Subscribe) else None
                change = Change(link=link, step=now, place=len(link.actions), filter=step.filter, qos=qos)
                link.actions.append(change)
                link.session.changes.append(change)
            case Disconnect() | Drop():
                self._end(link, step)
            case Wait():
                self._wait(link)
            case Receive():
                return self._receive(link, step.name)
        return True

    def _connect(self, step: Connect, previous: Link | None) -> None:
        now = len(self._steps)
        session = Session(step.client, step.start is not Start.CLEAN)
        if previous:
            if previous.end is None:
                self._end(previous, step)
            for action in previous.actions:
                if isinstance(action, Change) and action.is_certain:
                    action.done = min(action.done, now)
            if previous.session.is_persistent and step.start is Start.RESUME:
                session = previous.session
        link = self._latest[step.client] = Link(now, step, session)
        session.links.append(link)
        self.links.append(link)

    def _send(self, link: Link, message: Message, is_will: bool = False) -> None:
        now, place = len(self._steps), len(link.actions)
        sending = Sending(link=link, step=now, place=place, is_certain=is_will, message=message, is_will=is_will)
        link.actions.append(sending)
        self.sendings[message.name] = sending
        if message.retain:
            self.retained[message.topic].append(sending)

    def _end(self, link: Link, step: Disconnect | Drop | Connect) -> None:
        link.end = step
        if isinstance(step, Disconnect):
            for action in link.actions:
                action.is_certain |= not _needs_release(action)
        elif link.connect.will:
            self._send(link, link.connect.will, is_will=True)

    def _wait(self, link: Link) -> None:
        is_followed = False
        for action in reversed(link.actions):
            if not (isinstance(action, Sending) and action.message.qos == 0):
                action.done = min(action.done, len(self._steps))
                action.is_answered = is_followed = True
            # A message of QoS 0 has been read if a later packet is answered. It may still be on its way to others.
            action.is_certain |= is_followed

    def _receive(self, link: Link, name: str) -> bool:
        """A client may wait only for a message that it must get. That proves the publisher's earlier subscriptions."""
        sending = self.sendings.get(name)
        if sending is None or sending.link.end:
            return False
        latest = {change.filter: change for change in link.actions if isinstance(change, Change)}
        active = (change for change in latest.values() if change.qos is not None and is_before(change, sending))
        if not any(matches(change.filter, sending.message.topic) for change in active):
            return False
        for action in sending.link.actions[: sending.place]:
            if isinstance(action, Change):
                action.done, action.is_certain = min(action.done, len(self._steps)), True
        return True


def is_effective(action: Action) -> bool:
    """Whether it must take effect. On a connection that lasts, everything does."""
    return action.is_certain or action.link.end is None
