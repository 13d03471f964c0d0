"""Clients that publish numbered messages through the Service, and the check that all acknowledged ones arrive."""

import random
import threading
import time
from collections import Counter

from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from pod import wait_for

PUBLISH_INTERVAL_S = 0.02
IN_FLIGHT_MAX = 10


class Client(threading.Thread):
    """A persistent MQTT 5 session that reconnects to any ready pod."""

    def __init__(self, name, endpoints):
        super().__init__(name=name, daemon=True)
        self.endpoints = endpoints
        self.online = True
        self.stopped = False
        self.mqtt = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5)

    def run(self):
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600
        while not self.stopped:
            time.sleep(0.2)
            addresses = list(self.endpoints.values())
            if not (self.online and addresses):
                continue
            try:
                self.mqtt.connect(random.choice(addresses), keepalive=10, clean_start=False, properties=properties)
            except OSError:
                continue
            while self.online and not self.stopped and self.mqtt.loop(PUBLISH_INTERVAL_S) == mqtt.MQTT_ERR_SUCCESS:
                if self.mqtt.is_connected():
                    self.step()
            self.mqtt.disconnect()

    def step(self):
        """Called over and over while connected."""


class Publisher(Client):
    def __init__(self, qos, endpoints):
        super().__init__(f"publisher-{qos}", endpoints)
        self.qos = qos
        self.sent = 0
        self.due = 0
        self.pending = {}
        self.acknowledged = set()
        self.mqtt.on_publish = self.on_publish

    def step(self):
        if len(self.pending) < IN_FLIGHT_MAX and time.monotonic() >= self.due:
            self.due = time.monotonic() + PUBLISH_INTERVAL_S
            self.sent += 1
            self.pending[self.mqtt.publish("load", self.sent, self.qos).mid] = (self.qos, self.sent)

    def on_publish(self, _client, _data, packet_id, reason, _properties):
        message = self.pending.pop(packet_id)
        if not reason.is_failure:
            self.acknowledged.add(message)


class Subscriber(Client):
    """Subscribes only once, so a lost session shows as lost messages."""

    def __init__(self, name, endpoints):
        super().__init__(name, endpoints)
        self.subscribed = False
        self.received = Counter()
        self.mqtt.on_connect = lambda *_: self.subscribed or self.mqtt.subscribe("load", 2)
        self.mqtt.on_subscribe = self.on_subscribe
        self.mqtt.on_message = lambda _client, _data, m: self.received.update([(m.qos, int(m.payload))])

    def on_subscribe(self, _client, _data, _packet_id, reasons, _properties):
        self.subscribed = not reasons[0].is_failure

    def verify(self, acknowledged):
        self.online = True
        try:
            wait_for("messages", lambda: all(message in self.received for message in acknowledged))
        except TimeoutError:
            lost = sorted(acknowledged - set(self.received))
            raise RuntimeError(f"{self.name} lacks {len(lost)} messages, (QoS, number): {lost[:10]}") from None
        self.stopped = True
        self.join()
        if repeated := [number for (qos, number), count in self.received.items() if qos == 2 and count > 1]:
            raise RuntimeError(f"{self.name} got QoS 2 messages twice: {repeated[:10]}")


class Load:
    """Publishers of QoS 1 and 2, two subscribers that stay connected and two that are away until the end."""

    def __init__(self, endpoints):
        self.subscribers = [Subscriber(f"subscriber-{index}", endpoints) for index in range(4)]
        self.publishers = [Publisher(qos, endpoints) for qos in (1, 2)]
        for subscriber in self.subscribers:
            subscriber.start()
        wait_for("subscriptions", lambda: all(subscriber.subscribed for subscriber in self.subscribers))
        for subscriber in self.subscribers[2:]:
            subscriber.online = False
        for publisher in self.publishers:
            publisher.start()

    def wait_for_progress(self):
        goals = {publisher: len(publisher.acknowledged) + 50 for publisher in self.publishers}
        wait_for("acknowledgements", lambda: all(len(p.acknowledged) >= goal for p, goal in goals.items()))

    def verify(self):
        """Ends the load, and returns how many messages were acknowledged."""
        acknowledged = set()
        for publisher in self.publishers:
            publisher.stopped = True
            publisher.join()
            acknowledged |= publisher.acknowledged
        for subscriber in self.subscribers:
            subscriber.verify(acknowledged)
        return len(acknowledged)
