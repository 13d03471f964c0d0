apiVersion: v2
name: bifro-uring
description: A clustered, multi-tenant MQTT broker with replicated persistent sessions
type: application
version: 0.6.0
appVersion: "0.6.0"
keywords: [mqtt, broker, iot]
