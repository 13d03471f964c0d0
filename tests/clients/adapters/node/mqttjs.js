// Adapter for MQTT.js, over TCP or WebSocket as the URL says.

import console from "node:console";
import mqtt from "mqtt";
import { SESSION_EXPIRY_S, TOPIC, job, onPayload, say } from "./protocol.js";

const { role, url, protocolVersion, qos, filter } = job;
const client = mqtt.connect(url, {
  clientId: role,
  protocolVersion,
  clean: false,
  properties: { sessionExpiryInterval: SESSION_EXPIRY_S },
});
client.on("connect", () => say("connected"));
client.on("message", (_topic, payload) => say(`got ${payload}`));
client.on("error", (error) => console.error(error.message));
onPayload((payload) => {
  client.publish(TOPIC, payload, { qos }, (error) => say(`${error ? "failed" : "acked"} ${payload}`));
});
if (role !== "publisher") {
  await client.subscribeAsync(filter, { qos });
  say("subscribed");
}
