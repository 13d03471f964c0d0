// The adapters' side of the line protocol: see docs/clients.md.

import process from "node:process";
import { createInterface } from "node:readline";

export const SESSION_EXPIRY_S = 3600;
export const TOPIC = "numbers";

const [role, url, version, qos, filter] = process.argv.slice(2);

/** What the command line asks for. The role is the client id as well. */
export const job = {
  role,
  url,
  filter,
  protocolVersion: /** @type {4 | 5} */ (version === "5" ? 5 : 4),
  qos: /** @type {1 | 2} */ (Number(qos)),
};

/** @param {string} line */
export function say(line) {
  process.stdout.write(`${line}\n`);
}

/** @param {(payload: string) => void} publish */
export function onPayload(publish) {
  createInterface({ input: process.stdin })
    .on("line", publish)
    .on("close", () => process.exit());
}
