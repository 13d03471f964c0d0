"""What clients get wrong with mosquitto too, and what they need of this broker. `--strict` shows both."""

from .faults import Fault, Need, Quirk

AIOMQTT = (Quirk(Fault.UNCONFIRMED, "Calls of `publish` that are under way fail with the connection."),)
NODE_RED = (Quirk(Fault.UNCONFIRMED, 'While it is not connected, "mqtt out" drops messages without an error.'),)
PAHO_GO = (
    Quirk(Fault.UNCONFIRMED, "A publish that is being written fails with the connection."),
    Quirk(
        Fault.REPEATED,
        "QoS 2 is not exactly once when a connection is lost: it sends PUBLISH again where it has sent PUBREL.",
        qos=(2,),
    ),
)
AUTOPAHO = (Quirk(Fault.UNCONFIRMED, "`Publish` fails while it is not connected, and after 10 s without an answer."),)
PAHO_JAVA = (
    Quirk(
        Fault.UNCONFIRMED,
        "`publish` throws while it is not connected. Now and then it never connects again, as with mosquitto, "
        "so it gets four attempts.",
    ),
    Quirk(
        Fault.REPEATED,
        "The library for MQTT 5 hands over a message of QoS 2 twice if its PUBREC is lost.",
        versions=("5",),
        qos=(2,),
    ),
)
MOSQUITTO_TOOLS = (
    Quirk(
        Fault.LOST,
        "A message of QoS 2 that is under way when the connection breaks is sometimes not printed.",
        versions=("3.1.1",),
        qos=(2,),
    ),
    Quirk(
        Fault.UNUSABLE,
        "With MQTT 5 `mosquitto_sub` may end with a protocol error when such messages are sent again, though they are "
        "within its Receive Maximum.",
        versions=("5",),
        qos=(2,),
    ),
)
MOSQUITTO_BRIDGE = (
    Quirk(
        Fault.UNUSABLE,
        "With MQTT 5 it asks for no Session Expiry Interval, so its session ends with its connection.",
        checks=("session",),
        versions=("5",),
    ),
    Quirk(Fault.LOST, "It misses what is published until it has subscribed again.", versions=("5",)),
    Quirk(Fault.UNUSABLE, "With QoS 2 it may then close the new connection, and miss more.", versions=("5",), qos=(2,)),
)

NO_TOPIC_ALIASES = Need(
    "topic_alias_max = 0",
    "With MQTT 5 it repeats publishes with the topic aliases of a connection that is gone, and is disconnected for "
    "that again and again, by mosquitto too.",
    version="5",
)
