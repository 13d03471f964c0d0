// Three real nodes on loopback, in a directory of their own.

import { spawn } from "node:child_process";
import { createHash, randomBytes, randomInt } from "node:crypto";
import { mkdirSync, mkdtempSync, openSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { HOSTILE_USER, PASSWORD, QUOTA } from "./names.js";

/** For any one thing to happen, on a machine that is busy with much else. */
export const PATIENCE_MS = 90_000;

/**
 * Waits until `probe` returns something true, and returns that.
 * @template T
 * @param {string} what
 * @param {() => Promise<T> | T} probe
 */
export async function until(what, probe) {
  let failure;
  for (const deadline = Date.now() + PATIENCE_MS; Date.now() < deadline; await sleep(150)) {
    try {
      const found = await probe();
      if (found) return found;
    } catch (error) {
      failure = error;
    }
  }
  throw new Error(`waited in vain for ${what}`, { cause: failure });
}

/** mosquitto's oldest format, because it is the cheapest to verify. */
function passwordLine(user) {
  const salt = randomBytes(12);
  return `${user}:$6$${salt.toString("base64")}$${createHash("sha512").update(PASSWORD).update(salt).digest("base64")}\n`;
}

const configuration = (port, seeds, auth, extra) => `
[node]
pin = false
cores = 1
memory_budget_mib = 512
[store]
durability = "os"
ranges = 16
disk_reserve_mib = 0
[cluster]
bind = "127.0.0.1:${port + 2}"
seeds = ${JSON.stringify(seeds)}
probe_interval_ms = 1000
eviction_grace_s = 3600
[admin]
bind = "127.0.0.1:${port}"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:${port + 1}"
auth = ${JSON.stringify(auth)}
${auth.includes("password_file") ? '[auth.password_file]\npath = "../passwords"' : ""}
[log.events]
client_connected = "debug"
[tenant.acme.quota]
total_connections = ${QUOTA}
[tenant.globex.quota]
total_connections = 500
${extra}
`;

export class Cluster {
  directory = mkdtempSync(join(tmpdir(), "bifro-dashboard-"));
  /** An admin's key, once there is one. */
  key = "";

  /** @param {string} program @param {string} logs a directory @param {string[]} auth providers of the listeners */
  constructor(program, logs, auth = ["password_file", "anonymous"], extra = "") {
    // Below the ports that the kernel gives to clients.
    const base = 20_000 + 100 * randomInt(100);
    const ports = [base, base + 30, base + 60];
    writeFileSync(
      join(this.directory, "passwords"),
      ["acme/meter", "globex/truck", HOSTILE_USER].map(passwordLine).join(""),
    );
    this.nodes = ports.map((port, index) => {
      const [cwd, log] = [join(this.directory, String(index)), openSync(join(logs, `node-${index + 1}.log`), "w")];
      mkdirSync(cwd);
      writeFileSync(
        join(cwd, "node.toml"),
        configuration(
          port,
          ports.map((other) => `127.0.0.1:${other + 2}`),
          auth,
          extra,
        ),
      );
      const child = spawn(program, ["--config", "node.toml"], { cwd, stdio: ["ignore", log, log] });
      return { id: "", url: `http://127.0.0.1:${port}`, mqtt: port + 1, child };
    });
    process.on("exit", () => this.stop()).on("SIGTERM", () => process.exit(1));
  }

  async ready() {
    for (const node of this.nodes) {
      await until(`${node.url} to be ready`, async () => (await fetch(`${node.url}/readyz`)).ok);
      // As the page shows it. The first call learns it, before any key exists.
      node.id ||= (await (await fetch(`${node.url}/api/v1/nodes`)).json()).local.slice(0, "n123456".length);
    }
    const isWell = ({ health, kind, voters }) => health === "well" && (kind !== "inbox" || voters.length === 3);
    await until("three replicas of each range", async () => (await this.call("GET", "/ranges")).ranges.every(isWell));
  }

  /** Calls the API of the first node. @returns {Promise<any>} */
  async call(method, path, body, key = this.key) {
    const headers = key ? { Authorization: `Bearer ${key}` } : undefined;
    const response = await fetch(`${this.nodes[0].url}/api/v1${path}`, { method, headers, body: JSON.stringify(body) });
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${await response.text()}`);
    return response.json();
  }

  /** Seconds for which the first node's admin thread has run. It does all the work for a page. */
  adminSeconds() {
    const tasks = `/proc/${this.nodes[0].child.pid}/task`;
    const admin = readdirSync(tasks).find((task) => readFileSync(`${tasks}/${task}/comm`, "utf8") === "admin\n");
    return parseInt(readFileSync(`${tasks}/${admin}/schedstat`, "utf8")) / 1e9;
  }

  stop() {
    for (const { child } of this.nodes) child.kill("SIGKILL");
    rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
  }
}
