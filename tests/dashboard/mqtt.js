// Just enough MQTT 3.1.1: ten thousand clients of a library would need more of the machine than the nodes.

import { connect } from "node:net";
import { PASSWORD } from "./names.js";

function text(value) {
  const bytes = Buffer.from(value);
  return [bytes.length >> 8, bytes.length & 255, ...bytes];
}

const varint = (value) => (value < 128 ? [value] : [(value & 127) | 128, ...varint(value >> 7)]);
const packet = (first, body) => Buffer.from([first, ...varint(body.length), ...body]);
export const publish = (topic, payload, retain = false) =>
  packet(retain ? 0x31 : 0x30, [...text(topic), ...Buffer.from(payload)]);
export const subscribe = (filter, qos = 0) => packet(0x82, [0, 1, ...text(filter), qos]);

/** Connects once. @returns {Promise<import("node:net").Socket | null>} null if it is refused */
export function attempt(port, id, { user = "", password = PASSWORD, isPersistent = false } = {}) {
  const [flags, credentials] = user ? [0xc0, [...text(user), ...text(password)]] : [0, []];
  const socket = connect(port, "127.0.0.1");
  socket.write(packet(0x10, [...text("MQTT"), 4, flags | (isPersistent ? 0 : 2), 0, 0, ...text(id), ...credentials]));
  return new Promise((resolve) => {
    socket.on("error", () => {}).on("close", () => resolve(null));
    socket.once("data", (answer) => resolve(answer[3] === 0 ? socket.resume() : null));
  });
}
