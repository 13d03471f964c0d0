"""How paho-mqtt, and aiomqtt on top of it, are told to keep their session."""

from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from protocol import SESSION_EXPIRY_S, Job


def client_options(job: Job, v5: int) -> dict:
    """Each library has a constant of its own for MQTT 5."""
    return {"protocol": v5} if job.is_v5 else {"clean_session": False}


def connect_options(job: Job) -> dict:
    if not job.is_v5:
        return {}
    properties = Properties(PacketTypes.CONNECT)
    properties.SessionExpiryInterval = SESSION_EXPIRY_S
    return {"clean_start": False, "properties": properties}
