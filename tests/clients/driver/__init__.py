"""Drives real MQTT clients against a real broker: see docs/clients.md."""
