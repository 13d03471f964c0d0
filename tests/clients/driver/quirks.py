"""What clients get wrong by themselves, and what they need of this broker. `--strict` shows both."""

from .faults import Fault, Need, Quirk

AIOMQTT = (Quirk(Fault.UNCONFIRMED, "Calls of `publish` that are in progress fail when the connection breaks."),)
NODE_RED = (Quirk(Fault.UNCONFIRMED, 'The "mqtt out" node drops messages without an error while it is disconnected.'),)
PAHO_GO = (
    Quirk(Fault.UNCONFIRMED, "A publish fails if the connection breaks while the client is sending it."),
    Quirk(
        Fault.REPEATED,
        "A QoS 2 message can arrive twice: after a reconnect, the client resends PUBLISH even if it has sent PUBREL.",
        qos=(2,),
    ),
)
AUTOPAHO = (Quirk(Fault.UNCONFIRMED, "`Publish` fails if the client is offline, or gets no answer within 10 s."),)
PAHO_JAVA = (
    Quirk(
        Fault.UNCONFIRMED,
        "`publish` throws while the client is offline. Sometimes it never reconnects, so the suite tries four times.",
    ),
    Quirk(
        Fault.REPEATED,
        "The library for MQTT 5 passes a QoS 2 message to the application twice if the PUBREC is lost.",
        versions=("5",),
        qos=(2,),
    ),
)
MOSQUITTO_TOOLS = (
    Quirk(
        Fault.LOST,
        "If the connection breaks while a QoS 2 message is in flight, `mosquitto_sub` sometimes does not print it.",
        versions=("3.1.1",),
        qos=(2,),
    ),
    Quirk(
        Fault.UNUSABLE,
        "With MQTT 5, `mosquitto_sub` may exit with a protocol error when the broker resends QoS 2 messages, "
        "even within the Receive Maximum.",
        versions=("5",),
        qos=(2,),
    ),
)
MOSQUITTO_BRIDGE = (
    Quirk(
        Fault.UNUSABLE,
        "With MQTT 5, it sets no Session Expiry Interval, so its session ends with its connection.",
        checks=("session",),
        versions=("5",),
    ),
    Quirk(Fault.LOST, "It then misses all messages until it subscribes again.", versions=("5",)),
    Quirk(Fault.UNUSABLE, "With QoS 2, it may also close the new connection.", versions=("5",), qos=(2,)),
    Quirk(
        Fault.UNUSABLE,
        "It also sets No Local, which MQTT 5 forbids with `$share`. Unlike this broker, mosquitto accepts that.",
        checks=("group", "worker"),
        versions=("5",),
    ),
)

NO_TOPIC_ALIASES = Need(
    "topic_alias_max = 0",
    "With MQTT 5, the client resends publishes with the topic aliases of the previous connection. "
    "This protocol error ends every new connection, unless aliases are disabled.",
    version="5",
)
