// People sign in with their company's account, in Chromium against three nodes, and an admin rebalances the clients.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import { Tab, launch } from "./browser.js";
import { Cluster, until } from "./cluster.js";
import { attempt } from "./mqtt.js";
import { CLIENT, startProvider } from "./provider.js";
import { story } from "./story.js";

const [program, artifacts] = process.argv.slice(2);
const BUTTON = "Sign in with your company's account";

const provider = await startProvider();
const secretFile = join(artifacts, "client.secret");
writeFileSync(secretFile, `${CLIENT.client_secret}\r\n`);
const oidc = `
[admin.oidc]
issuer_url = "${provider.issuer}"
client_id = "${CLIENT.client_id}"
client_secret_file = ${JSON.stringify(secretFile)}
grant = [
  { claim = "groups", value = "platform", role = "admin" },
  { claim = "groups", value = "acme-support", role = "viewer", tenant = "acme" },
]`;
const cluster = new Cluster(program, artifacts, undefined, oidc);
const [browser] = await Promise.all([launch(), cluster.ready()]);
cluster.key = (await cluster.call("POST", "/keys", { name: "admin", role: "admin" })).key;

// Each request reaches the next node, so the two steps of a sign-in seldom reach the same.
let turn = 0;
const balancer = createServer((client) => {
  const node = connect(Number(new URL(cluster.nodes[turn++ % 3].url).port), "127.0.0.1");
  client.on("error", () => node.destroy()).pipe(node.on("error", () => client.destroy()));
  node.pipe(client);
}).listen(0, "127.0.0.1");
await once(balancer, "listening");
const origin = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (balancer.address()).port}`;
provider.register([`${origin}/`]);

const tab = await Tab.open(browser, origin, artifacts);
const { page } = tab;
const { step, guest } = story(cluster, browser, tab);

async function signInAs(name, at = "") {
  await page.context().clearCookies();
  await tab.go(at);
  await tab.button(BUTTON).click();
  await page.getByLabel("Name").fill(name);
  await page.keyboard.press("Enter");
  await page.waitForURL(`${origin}/#/${at}?`);
  tab.noted = tab.noted.filter((one) => !one.startsWith(`request: ${provider.issuer}`));
}

/** Calls the API as the page does. */
const call = (method, path) =>
  page.evaluate(
    async ([method, path]) => {
      const headers = { "X-Bifro-Token": localStorage.getItem("bifro-token") ?? "" };
      const response = await fetch(`api/v1${path}`, { method, headers });
      return { status: response.status, body: await response.json() };
    },
    [method, path],
  );

const audited = () =>
  [0, 1, 2].flatMap((index) => {
    try {
      const text = readFileSync(join(cluster.directory, `${index}/data/audit.log`), "utf8");
      return text.split("\n").flatMap((line) => (line ? [JSON.parse(line)] : []));
    } catch {
      return [];
    }
  });

await step("a tenant's viewer signs in, and sees only that tenant", async () => {
  await attempt(cluster.nodes[0].mqtt, "meter-1", { user: "acme/meter" });
  await attempt(cluster.nodes[1].mqtt, "truck-1", { user: "globex/truck" });
  await tab.go();
  await tab.inspect("sign-in");
  await signInAs("ann", "clients");
  await tab.sees(/ann@example.com: viewer of acme/, page.locator("footer"));
  await tab.rows("meter-1").waitFor();
  assert.doesNotMatch(await page.innerText("body"), /truck-1|globex|Cluster/);
  tab.forgive(/403/);
  assert.equal((await call("GET", "/clients?tenant=globex")).status, 403);
  assert.equal((await call("GET", "/nodes")).status, 403);
  assert.equal((await call("DELETE", "/retained?topic=a")).status, 403);
  assert.ok(audited().some(({ key, request }) => key === "ann@example.com" && request.startsWith("DELETE")));
  assert.deepEqual((await cluster.call("GET", "/keys")).items.length, 1, "a login is not listed as a key");
});

await step("an admin ends a person's sign-in", async () => {
  tab.forgive(/401/);
  await cluster.call("DELETE", "/keys?id=ann@example.com");
  await tab.sees("You have been signed out");
});

await step("a sign-in ends with its tenant", async () => {
  tab.forgive(/40[13]/);
  await signInAs("ann", "sessions");
  await tab.sees(/viewer of acme/, page.locator("footer"));
  await cluster.call("POST", "/tenant/suspend", { tenant: "acme" });
  await tab.sees("the tenant of this key is suspended");
  assert.ok((await cluster.call("DELETE", "/tenant?tenant=acme")).done);
  assert.equal((await call("GET", "/whoami")).status, 401);
  await tab.sees("You have been signed out");
  await cluster.call("POST", "/tenants", { tenant: "acme" });
});

await step("a person without a grant is refused, and the audit log names the person", async () => {
  tab.forgive(/403/);
  await signInAs("visitor");
  await tab.sees("visitor@example.com has no role here");
  assert.ok(audited().some(({ key, status }) => key === "visitor@example.com" && status === 403));
});

await step("a link from another sign-in lets nobody in", async () => {
  await page.goto(`${origin}/?state=theirs&code=theirs`);
  await tab.sees("this tab has not begun the sign-in");
});

await step("the dashboard says that a rebalance is due, and its button makes one", async () => {
  let [next, isOver] = [0, false];
  const stay = async (id, node) => {
    const socket = await attempt(cluster.nodes[node].mqtt, id);
    socket?.on("close", () => isOver || stay(id, next++ % 3));
  };
  await Promise.all(Array.from({ length: 60 }, (_, index) => stay(`device-${index}`, 0)));
  await signInAs("root");
  await tab.sees("a rebalance is due");
  await tab.go("cluster");
  await tab.button("Rebalance").click();
  await tab.confirm("without wills", "Rebalance", "under way");
  await until("the rebalance", async () => (await cluster.call("GET", "/nodes/rebalance")).state === "done");
  await tab.button("Rebalance").waitFor({ state: "hidden" });
  isOver = true;
});

await step("signing out ends the login on all nodes", async () => {
  tab.forgive(/401/);
  const { id } = (await call("GET", "/whoami")).body;
  await tab.button("Sign out").click();
  await tab.button(BUTTON).waitFor();
  await assert.rejects(cluster.call("DELETE", `/keys?id=${id}`), /404/);
});

await step("keys work while the provider is down", async () => {
  provider.stop();
  tab.forgive(/503/);
  await tab.button(BUTTON).click();
  await tab.sees("so sign in with an API key");
  await guest("on-call", "admin");
});

await browser.close();
cluster.stop();
balancer.close();
provider.stop();
