"""The clients of the suite, in the order of the table."""

import signal
import sys

from . import quirks, recipes
from .client import SUITE, Client


def python(adapter: str) -> tuple[str, ...]:
    return ("env", "PYTHONPATH={kit}", sys.executable, str(SUITE / "adapters/python" / adapter))


def java(library: str) -> tuple[str, ...]:
    short_lived = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")
    return ("java", *short_lived, "-cp", "{kit}/classes:{kit}/lib/*", "Adapter", library)


MQTTJS = Client("mqttjs", "MQTT.js 5.18", "node", ("node", "{kit}/mqttjs.js"))

CLIENTS = (
    Client("paho1", "paho-mqtt 1.6", "paho1", python("with_paho.py")),
    Client("paho2", "paho-mqtt 2.2", "paho2", python("with_paho.py")),
    Client("aiomqtt", "aiomqtt 2.5", "paho2", python("with_aiomqtt.py"), quirks=quirks.AIOMQTT),
    MQTTJS,
    Client("mqttjs-ws", "MQTT.js 5.18, WebSocket", "node", ("node", "{kit}/mqttjs.js"), scheme="ws"),
    Client(
        "node-red",
        "Node-RED 5.0",
        "node",
        ("env", f"RECIPE={recipes.NODE_RED}", "node", "{kit}/node-red.js"),
        quirks=quirks.NODE_RED,
        # At an orderly stop, it unsubscribes unless the recipe prevents that.
        stop_signal=signal.SIGTERM,
    ),
    Client(
        "telegraf",
        "Telegraf 1.41",
        "telegraf",
        ("env", f"RECIPE={recipes.TELEGRAF}", "TELEGRAF={kit}/telegraf", *python("with_telegraf.py")),
        versions=("3.1.1",),
        qos_levels=(1,),
        needs=(recipes.TELEGRAF_WINDOW,),
        jobs_per_worker=recipes.TELEGRAF_JOBS,
        publisher=MQTTJS,
    ),
    Client("paho-go", "paho Go 1.5", "go", ("{kit}/adapter", "paho"), versions=("3.1.1",), quirks=quirks.PAHO_GO),
    Client("autopaho", "autopaho 0.24", "go", ("{kit}/adapter", "autopaho"), versions=("5",), quirks=quirks.AUTOPAHO),
    Client("hivemq", "HiveMQ client 1.4", "java", java("hivemq")),
    Client(
        "paho-java",
        "paho Java 1.2",
        "java",
        java("paho"),
        quirks=quirks.PAHO_JAVA,
        needs=(quirks.NO_TOPIC_ALIASES,),
        attempts=4,
    ),
    Client(
        "mosquitto-tools",
        "mosquitto_pub, _sub 2.0",
        "mosquitto",
        python("with_mosquitto_tools.py"),
        quirks=quirks.MOSQUITTO_TOOLS,
    ),
    Client(
        "mosquitto-bridge",
        "mosquitto's bridge 2.0",
        "mosquitto",
        python("with_mosquitto_bridge.py"),
        quirks=quirks.MOSQUITTO_BRIDGE,
    ),
)

# Both connect again within a second or two, and have no fault to be tolerated.
QUICK = ("paho2", "mqttjs")
MEASURED = ("mosquitto-tools", "paho2", "mqttjs", "node-red", "telegraf")
