apiVersion: v2
name: bifro-uring
description: A clustered, multi-tenant MQTT broker with replicated persistent sessions
type: application
version: 0.5.0
appVersion: "0.5.0"
keywords: [mqtt, broker, iot]
