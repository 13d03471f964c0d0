"""Adapter for paho-mqtt, 1.6 or 2: whichever is installed."""

import paho.mqtt.client as mqtt
from paho_session import client_options, connect_options
from protocol import TOPIC, Job, payloads, report, say


def main() -> None:
    job = Job.from_arguments()
    sent = []

    def on_connect(_client, _userdata, _flags, reason, _properties=None):
        if reason == 0:
            say("connected")

    def on_publish(_client, _userdata, packet_id, reason=None, _properties=None):
        # Packet ids count from 1, and this may run before `publish` has returned one. 1.6 tells no reason.
        report(sent[packet_id - 1], 0 if reason is None else reason.value)

    api = [mqtt.CallbackAPIVersion.VERSION2] if hasattr(mqtt, "CallbackAPIVersion") else []
    client = mqtt.Client(*api, client_id=job.role, **client_options(job, mqtt.MQTTv5))
    client.on_connect = on_connect
    client.on_publish = on_publish
    client.on_subscribe = lambda *_: say("subscribed")
    client.on_message = lambda _client, _userdata, message: say(f"got {message.payload.decode()}")
    client.connect(job.host, job.port, **connect_options(job))
    if job.subscribes:
        client.subscribe(job.filter, job.qos)
    client.loop_start()
    for payload in payloads():
        sent.append(payload)
        client.publish(TOPIC, payload, job.qos)


if __name__ == "__main__":
    main()
