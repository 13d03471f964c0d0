"""Clients that publish numbered messages through a Service, and the check that all acknowledged ones arrive."""

import threading
import time
from collections import Counter

from paho.mqtt import client as mqtt
from paho.mqtt.enums import CallbackAPIVersion, MessageState
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode
from release import PASSWORD, USER, wait_for

PUBLISH_INTERVAL_S = 0.05
IN_FLIGHT_MAX = 10

Address = tuple[str, int]
# QoS and number.
Message = tuple[int, int]


class Client(threading.Thread):
    """A persistent MQTT 5 session that reconnects."""

    def __init__(self, name: str, address: Address) -> None:
        super().__init__(name=name, daemon=True)
        self.address = address
        self.online = True
        self.stopped = False
        self.mqtt = mqtt.Client(CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5)
        self.mqtt.username_pw_set(USER, PASSWORD)

    def run(self) -> None:
        properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        properties.SessionExpiryInterval = 3600
        while not self.stopped:
            time.sleep(0.2)
            if not self.online:
                continue
            self.remember_releases()
            try:
                self.mqtt.connect(*self.address, keepalive=10, clean_start=False, properties=properties)
            except OSError:
                continue
            while self.online and not self.stopped and self.mqtt.loop(PUBLISH_INTERVAL_S) == mqtt.MQTT_ERR_SUCCESS:
                if self.mqtt.is_connected():
                    self.step()
            self.mqtt.disconnect()

    def remember_releases(self) -> None:
        """After a failed attempt to connect, paho would send PUBLISH again in place of PUBREL: a second message."""
        for message in self.mqtt._out_messages.values():
            if message.state == MessageState.MQTT_MS_RESEND_PUBREL:
                message.state = MessageState.MQTT_MS_WAIT_FOR_PUBCOMP

    def step(self) -> None:
        """Called over and over while connected."""

    def stop(self) -> None:
        self.stopped = True
        self.join()


class Publisher(Client):
    def __init__(self, qos: int, address: Address) -> None:
        super().__init__(f"publisher-{qos}", address)
        self.qos = qos
        self.sent = 0
        self.due = 0.0
        self.pending: dict[int, Message] = {}
        self.acknowledged: set[Message] = set()
        self.mqtt.on_publish = lambda _client, _data, packet_id, reason, _properties: self.answered(packet_id, reason)

    def step(self) -> None:
        if len(self.pending) < IN_FLIGHT_MAX and time.monotonic() >= self.due:
            self.due = time.monotonic() + PUBLISH_INTERVAL_S
            self.sent += 1
            self.pending[self.mqtt.publish("load", self.sent, self.qos).mid] = (self.qos, self.sent)

    def answered(self, packet_id: int, reason: ReasonCode) -> None:
        message = self.pending.pop(packet_id)
        if not reason.is_failure:
            self.acknowledged.add(message)


class Subscriber(Client):
    """Subscribes only once, so a lost session shows as lost messages."""

    def __init__(self, name: str, address: Address) -> None:
        super().__init__(name, address)
        self.subscribed = False
        self.received: Counter[Message] = Counter()
        self.mqtt.on_connect = lambda *_: self.subscribe()
        self.mqtt.on_subscribe = lambda _client, _data, _id, reasons, _properties: self.answered(reasons[0])
        self.mqtt.on_message = lambda _client, _data, m: self.received.update([(m.qos, int(m.payload))])

    def subscribe(self) -> None:
        if not self.subscribed:
            self.mqtt.subscribe("load", 2)

    def answered(self, reason: ReasonCode) -> None:
        self.subscribed = not reason.is_failure

    def verify(self, acknowledged: set[Message]) -> None:
        self.online = True
        try:
            wait_for("messages", lambda: all(message in self.received for message in acknowledged), 120)
        except TimeoutError:
            lost = sorted(acknowledged - set(self.received))
            raise AssertionError(f"{self.name} lacks {len(lost)} messages, (QoS, number): {lost[:10]}") from None
        self.stop()
        if repeated := [number for (qos, number), count in self.received.items() if qos == 2 and count > 1]:
            raise AssertionError(f"{self.name} got QoS 2 messages twice: {repeated[:10]}")


class Load:
    """Publishers of QoS 1 and 2, two subscribers that stay connected and two that are away until the end."""

    def __init__(self, address: Address) -> None:
        self.subscribers = [Subscriber(f"subscriber-{index}", address) for index in range(4)]
        self.publishers = [Publisher(qos, address) for qos in (1, 2)]
        for subscriber in self.subscribers:
            subscriber.start()
        wait_for("subscriptions", lambda: all(subscriber.subscribed for subscriber in self.subscribers))
        for subscriber in self.subscribers[2:]:
            subscriber.online = False
        for publisher in self.publishers:
            publisher.start()
        self.wait_for_progress()

    def wait_for_progress(self) -> None:
        goals = {publisher: len(publisher.acknowledged) + 20 for publisher in self.publishers}
        wait_for("acknowledgements", lambda: all(len(p.acknowledged) >= goal for p, goal in goals.items()))

    def stop_publishers(self) -> set[Message]:
        for publisher in self.publishers:
            publisher.stop()
        return {message for publisher in self.publishers for message in publisher.acknowledged}

    def verify(self) -> int:
        """Ends the load, and returns how many messages were acknowledged."""
        acknowledged = self.stop_publishers()
        for subscriber in self.subscribers:
            subscriber.verify(acknowledged)
        return len(acknowledged)

    def stop(self) -> None:
        for client in (*self.publishers, *self.subscribers):
            client.stop()


class Crowd:
    """Idle devices of MQTT 3.1.1, with wills and the library's own way to reconnect."""

    def __init__(self, address: Address, size: int) -> None:
        self.connects: Counter[int] = Counter()
        self.devices = [mqtt.Client(CallbackAPIVersion.VERSION2, f"device-{n}", userdata=n) for n in range(size)]
        for device in self.devices:
            device.username_pw_set(USER, PASSWORD)
            device.will_set("wills", "gone", qos=1, retain=True)
            device.on_connect = lambda _client, number, *_: self.connects.update([number])
            device.connect_async(*address)
            device.loop_start()

    def is_connected(self) -> bool:
        return all(device.is_connected() for device in self.devices)

    def stop(self) -> None:
        for device in self.devices:
            device.disconnect()
