// Edge nodes of Sparkplug B, each with one device: node plant.js COUNT PORT...
//
// The metric `mK` always has a value of -(10 * tick + K), so each row shows whether it has the right name. Each birth
// gives the metrics other aliases. Commands on standard input, each answered with the number of values sent so far:
// `go`, `stop`, and `reborn`, which every second edge node does for its device alone.

import console from "node:console";
import process from "node:process";
import readline from "node:readline";
import { setInterval } from "node:timers";
import { newClient } from "sparkplug-client";

const KINDS = [0, 1, 2, 3, 4, 5];
const TYPES = /** @type {const} */ (["Int32", "Int64", "Double"]);
const TICK_MS = 100;

const [count, ...ports] = process.argv.slice(2).map(Number);
let [tick, sent, isRunning] = [0, 0, false];

/** @param {number} number */
function edgeNode(number) {
  const servers = ports.map((_, at) => ({ host: "127.0.0.1", port: ports[(number + at) % ports.length] }));
  const name = `edge-${number}`;
  const identity = { groupId: "hall", edgeNode: name, clientId: name, username: "", password: "" };
  const client = newClient({ ...identity, serverUrl: "mqtt://127.0.0.1", keepalive: 60, mqttOptions: { servers } });
  const options = { compress: number % 5 === 0 };
  let births = 0;

  /** @param {boolean} hasNames */
  const payload = (hasNames) => ({
    timestamp: Date.now(),
    metrics: KINDS.map((kind) => ({
      ...(hasNames && { name: `m${kind}` }),
      alias: 1 + ((kind + births) % KINDS.length),
      type: TYPES[kind % TYPES.length],
      value: -(10 * tick + kind),
    })),
  });

  /** @param {boolean} isWhole */
  const beBorn = (isWhole) => {
    births += 1;
    if (isWhole) client.publishNodeBirth({ timestamp: Date.now(), metrics: [] }, options);
    client.publishDeviceBirth("press", payload(true), options);
    sent += KINDS.length;
  };

  // As many real programs do, it also publishes while it is not connected.
  const report = () => {
    client.publishDeviceData("press", payload(false), options);
    sent += KINDS.length;
  };

  client.on("birth", () => beBorn(true));
  client.on("ncmd", () => beBorn(true));
  client.on("error", (error) => console.error(`${name}: ${error.message}`));
  return { report, beReborn: () => beBorn(number % 2 === 0) };
}

const nodes = Array.from({ length: count }, (_, number) => edgeNode(number));
setInterval(() => {
  tick += 1;
  if (isRunning) nodes.forEach((node) => node.report());
}, TICK_MS);
for await (const command of readline.createInterface({ input: process.stdin })) {
  if (command === "reborn") nodes.forEach((node) => node.beReborn());
  else isRunning = command === "go";
  console.log(sent);
}
process.exit();
