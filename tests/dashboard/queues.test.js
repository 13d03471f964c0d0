// Queues in Chromium, against three nodes and a web service. The tests are one story, and run in order: see run.sh.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { Tab, launch } from "./browser.js";
import { Cluster, until } from "./cluster.js";
import { attempt, subscribe } from "./mqtt.js";
import { MARKUP } from "./names.js";
import { story } from "./story.js";

const [program, artifacts] = process.argv.slice(2);

/** The status with which the web service answers, and the payloads that it has taken. */
const target = { status: 404, payloads: /** @type {string[]} */ ([]) };
const service = createServer(async (request, response) => {
  const body = await text(request);
  if (target.status === 200) target.payloads.push(JSON.parse(body).payload);
  response.writeHead(target.status).end();
});
await once(service.listen(0, "127.0.0.1"), "listening");
const { port } = /** @type {import("node:net").AddressInfo} */ (service.address());

const cluster = new Cluster(program, artifacts);
const [home, second] = cluster.nodes;
const [browser] = await Promise.all([launch(), cluster.ready()]);
cluster.key = (await cluster.call("POST", "/keys", { name: "admin", role: "admin" })).key;
const tab = await Tab.open(browser, home.url, artifacts);
const { page } = tab;
const { step, guest } = story(cluster, browser, tab);

const publish = (topic, payload) => cluster.call("POST", "/publish", { topic, payload, qos: 1 });
const untilQueue = (name, isWanted) =>
  until(`the queue ${name}`, async () => isWanted(await cluster.call("GET", `/queue?name=${name}`)));

await step("the list shows which queue is held and why, and which is filling up", async () => {
  await cluster.call("PUT", "/queue", { name: "jobs", filters: ["jobs/#"], partitions: 1, max_mib: 1 });
  await cluster.call("PUT", "/queue", { name: "idle", filters: ["idle/#"] });
  const url = `http://127.0.0.1:${port}/in`;
  await cluster.call("PUT", "/connector", {
    name: "hook",
    kind: "http",
    filters: ["telemetry/#"],
    url,
    keep_s: 86_400,
  });
  for (let round = 0; round < 8; round++) await publish("jobs/a", "x".repeat(65_536));
  await publish(`telemetry/${MARKUP}`, MARKUP);
  (await attempt(second.mqtt, "worker"))?.write(subscribe("$queue/idle", 1));
  await untilQueue("hook", ({ state }) => state === "held");
  await untilQueue("idle", ({ workers, state }) => workers === 1 && state === "running");

  await tab.go();
  await tab.signIn(cluster.key);
  await tab.sees("admin set the connector hook");
  await tab.sees("Queue hook is held");
  await page.getByRole("link", { name: "Queues", exact: true }).click();
  await tab.sees(/held1.*http.*404/, tab.rows("hook"));
  await tab.sees(/waiting850 %\d+ s00 workers/, tab.rows("jobs"));
  await tab.sees(/running.*1 worker/, tab.rows("idle"));
  await tab.inspect("queues");
});

await step("a queue shows its partitions, and its dead letters with their reasons", async () => {
  await page.getByRole("link", { name: "hook" }).click();
  await tab.sees("404", page.getByRole("alert"));
  await tab.sees("telemetry/#", tab.card("Summary"));
  assert.equal(await tab.card("Partitions").locator("tbody tr").count(), 4);
  assert.equal(await tab.button("Replay").count(), 0);
  await tab.inspect("queue-held");

  target.status = 422;
  await tab.sees("422", tab.rows(MARKUP));
  await tab.sees("Staterunning", tab.card("Summary"));
  await tab.inspect("queue");
  await tab.button(`telemetry/${MARKUP}`).click();
  await tab.sees(/Reason.*422.*onerror/, page.getByRole("dialog"));
  await tab.button("Close").click();
});

await step("a viewer and the key of a tenant cannot replay what a connector has refused", async () => {
  for (const [role, tenant] of [["viewer"], ["admin", "default"]]) {
    const { other } = await guest(`other-${role}`, role, tenant);
    await other.go("queue", { name: "hook" });
    await other.sees("Dead letters1", other.card("Summary"));
    assert.equal(await other.button("Replay").count(), 0);
    assert.equal(await other.button("Send again").count(), 0);
    assert.deepEqual(other.faults, []);
    await other.page.context().close();
  }
});

await step("a replay delivers the dead letters", async () => {
  target.status = 200;
  await tab.button("Replay").click();
  await tab.confirm("end of the backlog", "Replay", "Replayed 1 message");
  await tab.sees(/0 dead letters/, tab.card("Dead letters"));
  await untilQueue("hook", ({ messages }) => messages === 0);
  assert.deepEqual(target.payloads, [MARKUP]);
});

await step("the last hour is sent again", async () => {
  await cluster.call("DELETE", "/queue/messages?name=hook");
  for (const payload of ["one", "two"]) await publish("telemetry/a", payload);
  await untilQueue("hook", ({ kept }) => kept === 2);
  await tab.sees("Messages2", tab.card("Kept for a replay"));
  target.payloads = [];
  await tab.button("Send again").click();
  await page.getByLabel("Messages received in").selectOption("the last hour");
  await tab.inspect("queue-replay");
  await tab.confirm("new ids", "Send again", "Replayed 2 messages");
  await untilQueue("hook", ({ messages }) => messages === 0);
  assert.deepEqual(target.payloads, ["one", "two"]);
});

await step("kept messages are copied to a new queue, from a chosen time on", async () => {
  await cluster.call("PUT", "/queue", { name: "audit", filters: ["telemetry/#"] });
  await tab.button("Send again").click();
  await page.getByLabel("Messages received in").selectOption("0");
  await page.getByLabel("Since (local time)").fill("2020-01-01T00:00");
  await page.getByLabel("Copy to another").fill("audit");
  await tab.confirm("new ids", "Send again", "Replayed 2 messages");
  await untilQueue("audit", ({ messages }) => messages === 2);
});

await step("a condition that never holds shows a sample, and Sparkplug is shown as JSON", async () => {
  const keys = { kind: "local", filters: ["spBv1.0/#"], decode: "sparkplug", rebirth: false, topic: "out" };
  await cluster.call("PUT", "/connector", { name: "plant", ...keys, when: "item.name == 'cold'" });
  // The Int16 "heat" is -87, and the alias 7 has no birth.
  const payload_base64 = Buffer.from("120c0a0468656174200250a9ff03120410075001", "hex").toString("base64");
  await cluster.call("POST", "/publish", { topic: "spBv1.0/hall/NDATA/press", payload_base64, qos: 1 });
  await untilQueue("plant", ({ dead_letters, notice }) => dead_letters === 1 && notice);
  await page.getByRole("link", { name: "Queues", exact: true }).click();
  await page.getByRole("link", { name: "plant" }).click();
  await tab.sees("`when` has matched no message");
  await tab.sees('"name":"heat","type":"Int16","value":-87', tab.card("Summary"));
  await tab.button("spBv1.0/hall/NDATA/press").click();
  await tab.sees('{"problem":"alias 7', page.getByLabel("Payload as JSON"));
  await tab.inspect("queue-sparkplug");
});

cluster.stop();
service.close().closeAllConnections();
await browser.close();
