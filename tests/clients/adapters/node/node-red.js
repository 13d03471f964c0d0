// Adapter for Node-RED: its runtime, without editor or HTTP server, runs a flow with "mqtt in" or "mqtt out".
// The variable RECIPE has the values of the broker node, from docs/clients.md.

import { writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import process from "node:process";
import { TOPIC, job, onPayload, say } from "./protocol.js";

// The package declares no types.
const RED = createRequire(import.meta.url)("node-red");

const subscribes = job.role !== "publisher";
const flow = [
  { id: "flow", type: "tab" },
  {
    ...JSON.parse(process.env.RECIPE ?? ""),
    id: "broker",
    broker: job.url,
    clientid: job.role,
    protocolVersion: job.protocolVersion,
  },
  {
    id: "mqtt",
    z: "flow",
    x: 0,
    y: 0,
    type: subscribes ? "mqtt in" : "mqtt out",
    broker: "broker",
    topic: subscribes ? job.filter : TOPIC,
    qos: String(job.qos),
    wires: [["sink"]],
  },
  { id: "sink", z: "flow", x: 0, y: 0, type: "junction", wires: [] },
];

/** @typedef {{ payload: string }} Message */

/** @param {{ msg: Message, destination: { id: string } }} event */
function onReceive({ msg, destination }) {
  if (destination.id === "sink") say(`got ${msg.payload}`);
}

/** @param {{ msg: Message, node: { id: string }, error?: Error }} event */
function onComplete({ msg, node, error }) {
  if (node.id === "mqtt") say(`${error ? "failed" : "acked"} ${msg.payload}`);
}

function onStarted() {
  // A flow is not told of SUBACK, but the connection below it is.
  const { client } = RED.nodes.getNode("broker");
  client.on("connect", () => say("connected"));
  client.on("packetreceive", (/** @type {{ cmd: string }} */ packet) => {
    if (packet.cmd === "suback") say("subscribed");
  });
  onPayload((payload) => RED.nodes.getNode("mqtt").receive({ payload }));
}

writeFileSync("flows.json", JSON.stringify(flow));
RED.init({
  userDir: process.cwd(),
  flowFile: "flows.json",
  credentialSecret: false,
  httpAdminRoot: false,
  httpNodeRoot: false,
  nodesIncludes: ["05-junction.js", "10-mqtt.js"],
  telemetry: { enabled: false, updateNotification: false },
  externalModules: { autoInstall: false, palette: { allowInstall: false }, modules: { allowInstall: false } },
  logging: { console: { level: "warn" } },
});
RED.hooks.add("onReceive", onReceive);
RED.hooks.add("onComplete", onComplete);
RED.events.once("flows:started", onStarted);
process.on("SIGTERM", () => RED.stop().then(() => process.exit()));
await RED.start();
