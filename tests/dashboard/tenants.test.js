// The life of a tenant in Chromium, against three nodes. The tests are one story, and run in order: see run.sh.

import assert from "node:assert/strict";
import { Tab, launch } from "./browser.js";
import { Cluster, until } from "./cluster.js";
import { attempt, publish, subscribe } from "./mqtt.js";
import { HOSTILE, HOSTILE_TENANT, MARKUP } from "./names.js";
import { story } from "./story.js";

const [program, artifacts] = process.argv.slice(2);
const [TENANT, PLAN, DEVICE] = ["initech", "small", "pump-1"];

const cluster = new Cluster(program, artifacts, ["users"]);
const [home, second] = cluster.nodes;
const [browser] = await Promise.all([launch(), cluster.ready()]);
cluster.key = (await cluster.call("POST", "/keys", { name: "admin", role: "admin" })).key;
const tab = await Tab.open(browser, home.url, artifacts);
const { page } = tab;
const [dialog, status] = [page.getByRole("dialog"), page.getByRole("status")];
const { step, guest } = story(cluster, browser, tab);
/** What the device logs in with. */
let secret = "";

/** Connects to another node than the one that serves the page. */
const login = (password = secret, user = DEVICE, node = second) =>
  attempt(node.mqtt, user, { user: `${TENANT}/${user}`, password, isPersistent: true });

async function connected(password = secret, user = DEVICE) {
  const socket = await login(password, user);
  assert.ok(socket, `${user} is admitted`);
  return socket;
}

const disconnected = (socket) => until("the client to be disconnected", () => socket.destroyed);

async function open(name) {
  await page.locator(".tabs").getByRole("link", { name }).click();
  await tab.drawn();
}

/** Opens a question and fills its fields. @param {Record<string, string>} [fields] by their labels */
async function begin(button, fields = {}, within = page.locator("main")) {
  await tab.button(button, within).click();
  for (const [label, text] of Object.entries(fields)) await dialog.getByLabel(label).fill(text);
}

/** Confirms the question, which must stay open with this error. */
async function fails(verb, error) {
  await tab.button(verb, dialog).click();
  await tab.sees(error, dialog.getByRole("alert"));
}

async function takeSecret() {
  const shown = await dialog.locator(".secret").innerText();
  // No frame is drawn between the click and the look, as on a busy machine.
  const content = await tab.button("Close", dialog).evaluate(async (/** @type {HTMLElement} */ button) => {
    button.click();
    await Promise.resolve();
    return document.documentElement.outerHTML;
  });
  assert.ok(!content.includes(shown), "a secret is shown only once");
  return shown;
}

async function check(action, topic, decision) {
  const card = tab.card("Check access");
  await card.getByLabel("User", { exact: true }).fill(DEVICE);
  await card.getByLabel("Action").selectOption(action);
  await card.getByLabel("Topic or filter").fill(topic);
  await tab.button("Check").click();
  await tab.sees(decision, card);
}

await step("a plan is added and changed, and a tenant is created with it", async () => {
  await tab.go("plans");
  await tab.signIn(cluster.key);
  await begin("Add a plan", { Name: PLAN, Settings: "maximum_qos = 1\nusers_max" });
  await fails("Save", "line 2: write KEY = VALUE");
  await dialog.getByLabel("Settings").fill("maximum_qos = 1\nquota.total_connections = 5");
  await tab.confirm("override its plan", "Save", `Saved the plan ${PLAN}`);
  await begin("Change", { Settings: 'quota.total_connections = 50\nquota_scope = "cluster"' }, tab.rows(PLAN));
  await tab.confirm(/applies at once to 0 tenants/, "Save", `Saved the plan ${PLAN}`);
  await tab.sees(/tenantsquota.total_connections = 50; quota_scope = "cluster"Change/, tab.rows(PLAN));
  await tab.inspect("plans");

  await open("All tenants");
  await begin("Create a tenant", { Name: "acme" });
  await fails("Create", "exists already");
  tab.forgive(/409/);
  await dialog.getByLabel("Name").fill(TENANT);
  await dialog.getByLabel("Plan").selectOption(PLAN);
  await tab.confirm("its own topics", "Create", `Created ${TENANT}`);
  await tab.sees(new RegExp(`active.*${PLAN}.*0 users`), tab.card("State"));
  await tab.sees(/50 connectionsthe plan/, tab.rows("quota.total_connections"));
  await tab.sees("Usage on all nodes", tab.card("Quotas"));
});

await step("a device gets a secret, connects and publishes", async () => {
  await open("Users");
  await begin("Add a user", { Name: DEVICE, Roles: "pumps" });
  await tab.confirm("generate a secret", "Add", `Added ${TENANT}/${DEVICE}`);
  await tab.inspect("secret");
  secret = await takeSecret();
  assert.equal(await login("wrong"), null);
  const device = await connected();
  device.write(Buffer.concat([subscribe("orders/#", 1), publish("pumps/pump-1/level", "high", true)]));
  await open("Summary");
  await tab.sees(/1 client.*1 session.*Retained1 message/, page.locator(".tiles"));
  await tab.inspect("tenant");
  await tab.go("tenants");
  const cells = tab.rows("active").filter({ hasText: TENANT }).locator("td");
  await cells.first().waitFor();
  assert.deepEqual((await cells.allInnerTexts()).slice(0, 4), [TENANT, "active", PLAN, "1"]);
  await tab.inspect("tenants");
});

await step("suspending disconnects and refuses the device, and resuming admits it", async () => {
  const device = await connected();
  await tab.go("tenant", { tenant: TENANT });
  await begin("Suspend");
  await tab.confirm("Its data is kept", "Suspend", `Suspended ${TENANT}`);
  await tab.sees("suspended", tab.card("State"));
  await disconnected(device);
  for (const node of cluster.nodes) assert.equal(await login(secret, DEVICE, node), null);
  await begin("Resume");
  await tab.confirm("can connect again", "Resume", `Resumed ${TENANT}`);
  await tab.sees("active", tab.card("State"));
  await connected();
});

await step("a secret is replaced, and a user with a password is disabled, enabled and deleted", async () => {
  const old = secret;
  await open("Users");
  await begin("New secret", {}, tab.rows(DEVICE));
  await dialog.getByLabel("The old secret works").selectOption("for 1 hour");
  await tab.confirm("are disconnected", "Replace", "Replaced the secret");
  secret = await takeSecret();
  assert.notEqual(secret, old);
  await tab.rows(DEVICE).locator("time").waitFor();
  await connected(old);
  await connected();

  await begin("Add a user", { Name: "anna", Password: "open sesame" });
  await tab.confirm("generate a secret", "Add", `Added ${TENANT}/anna`);
  const anna = await connected("open sesame", "anna");
  await begin("Roles", { "Roles (": "staff, night" }, tab.rows("anna"));
  await tab.confirm("rules of these roles", "Save", "Saved the roles of anna");
  await tab.sees(/staff nightpassword/, tab.rows("anna"));
  await begin("Disable", {}, tab.rows("anna"));
  await tab.confirm("are disconnected", "Disable", "Disabled anna");
  await disconnected(anna);
  await begin("Enable", {}, tab.rows("anna"));
  await tab.confirm("can connect again", "Enable", "Enabled anna");
  await connected("open sesame", "anna");
  await begin("Delete", {}, tab.rows("anna"));
  await tab.confirm("deletes the user", "Delete", "Deleted anna");
  assert.equal(await login("open sesame", "anna"), null);
});

await step("an import names the wrong line, or adds all users with their secrets", async () => {
  const choose = (text, /** @type {BufferEncoding} */ encoding = "utf8") =>
    dialog
      .getByLabel("CSV file")
      .setInputFiles({ name: "users.csv", mimeType: "text/csv", buffer: Buffer.from(text, encoding) });
  await begin("Import users");
  await dialog.getByLabel("Generate secrets").check();
  await choose("user;disabled\r\n007;no\r\n\r\n008;perhaps\r\n");
  await fails("Import", /line 4: disabled/);
  tab.forgive(/400.*import/);
  await tab.inspect("import");
  await choose("user\n007\nJürgen\n", "latin1");
  await fails("Import", /line 3: .*UTF-8/);
  assert.equal((await cluster.call("GET", `/tenant?tenant=${TENANT}`)).users, 1);
  const meters = Array.from({ length: 250 }, (_, index) => `meter-${index};no\r\n`).join("");
  await choose(`\ufeffOur devices\r\nuser;disabled\r\n007;no\r\nJürgen;yes\r\n${meters}`, "utf16le");
  await tab.confirm("nothing is imported", "Import", /Added 252 users/);
  const [, imported] = /^"007","(\w+)"/m.exec(await tab.download("Download the secrets")) ?? [];
  await tab.button("Close", dialog).click();
  await connected(imported, "007");

  await tab.sees(/^100 users so far$/, status);
  await tab.sees("locked", tab.rows("Jürgen"));
  await tab.inspect("users");
  await page.locator(".long").evaluate((list) => list.scrollTo(0, list.scrollHeight));
  await tab.sees(/^253 users$/, status);
  await page.getByLabel("Name begins with").pressSequentially("meter-24", { delay: 100 });
  await tab.sees(/^11 users$/, status);
});

await step("rules are added, changed and deleted, and the check names the rule that decides", async () => {
  await open("Rules");
  await check("publish", "alarms", "Allowed: no rules restrict");
  await begin("Add rules", { "Rules (": "allow publish pumps/%u/#\npermit everything" });
  await dialog.getByLabel("Rules of").selectOption("role");
  await dialog.getByLabel("Name of the role").fill("pumps");
  await fails("Save", "line 2");
  tab.forgive(/400.*rules/);
  await tab.inspect("add-rules");
  await dialog.getByLabel("Rules (").fill("allow publish pumps/%u/#\n");
  await tab.confirm("whatever no rule allows is denied", "Save", /Saved 1 rule/);
  await tab.sees("Denied: no rule", tab.card("Check access"));
  await begin("Change", { "Rules (": "allow publish pumps/%u/#\nallow subscribe orders/#" }, tab.rows("role"));
  await tab.confirm("the role pumps", "Save", /Saved 2 rules/);
  for (const scope of ["platform", "tenant"]) {
    await begin("Add rules", { "Rules (": `deny all ${scope}/#` });
    await dialog.getByLabel("Rules of").selectOption(scope);
    await tab.confirm("it is replaced", "Save", /Saved 1 rule/);
    await tab.rows(`${scope}/#`).waitFor();
  }
  await check("subscribe", "orders/7", /Allowed: .*"pumps", line 2: allow subscribe orders/);
  await tab.inspect("rules");
  await begin("Delete", {}, tab.rows("tenant/#"));
  await tab.confirm("applies at once", "Delete", "Deleted the rules");
  await tab.sees(/^2 lists$/, status);
});

await step("the tenant's admin manages its users and rules, but nothing that the platform has set", async () => {
  await cluster.call("POST", "/bans", { tenant: TENANT, kind: "client_id", value: "thief" });
  const { other } = await guest("customer", "admin", TENANT);
  const buttons = (within) => within.getByRole("button").allInnerTexts();
  await other.go("tenants");
  await other.rows(TENANT).first().waitFor();
  assert.deepEqual(await other.page.locator(".tabs a").allInnerTexts(), ["All tenants", "Usage"]);
  assert.equal(await other.button("Create a tenant").count(), 0);
  await other.go("tenant", { tenant: TENANT });
  await other.sees("active", other.card("State"));
  assert.deepEqual(await buttons(other.page.locator("main")), []);
  await other.go("bans");
  await other.sees("locked", other.rows("thief"));
  assert.deepEqual(await buttons(other.rows("thief")), []);
  await other.go("users", { tenant: TENANT });
  await other.button("Disable", other.rows("007")).click();
  await other.confirm("are disconnected", "Disable", "Disabled 007");
  await other.button("Enable", other.rows("007")).waitFor();
  assert.deepEqual(await buttons(other.rows("Jürgen")), ["New secret", "Roles"]);
  await other.go("rules", { tenant: TENANT });
  await other.button("Change", other.rows("role")).waitFor();
  assert.deepEqual(await buttons(other.rows("platform")), ["deny all platform/#"]);
  await other.button("Add rules").click();
  await other.sees("Rules of", other.page.getByRole("dialog"));
  assert.deepEqual(await other.page.locator("dialog option").allInnerTexts(), ["user", "role", "tenant"]);
  assert.deepEqual(other.faults, []);
  await other.page.context().close();
});

await step("an operator can only read tenants, users, rules and plans", async () => {
  const { other } = await guest("night-shift", "operator");
  const writes = /^(Create|Suspend|Delete|Add|Import|New secret|Roles|Disable|Change)/;
  const pages = { tenants: TENANT, tenant: "maximum_qos", users: "Jürgen", rules: "platform/#", plans: PLAN };
  for (const [name, text] of Object.entries(pages)) {
    await other.go(name, { tenant: TENANT });
    await other.rows(text).first().waitFor();
    assert.equal(await other.page.getByRole("button", { name: writes }).count(), 0, name);
  }
  assert.deepEqual(other.faults, []);
  await other.page.context().close();
});

await step("the usage is read and downloaded", async () => {
  await open("Usage");
  await tab.sees(/^\d{4}-\d\d-\d\d1 message/, tab.rows(""));
  await tab.inspect("usage");
  const csv = await tab.download();
  assert.match(csv, /^\ufeff"day","tenant","messages_received",.*"connection_seconds"/);
  assert.match(csv, new RegExp(`^"[\\d-]+","${TENANT}",1,\\d+,[1-9]`, "m"));
  await page.getByLabel("Last day").fill("2001-01-31");
  await tab.sees(/^0 rows$/, status);
  await tab.go("usage");
  await tab.rows(TENANT).first().waitFor();
});

await step("the tenant is deleted once its name is typed, however many requests that takes", async () => {
  const device = await connected();
  // These nodes need only one request, so the first answer is that of a cluster with a range that has no leader.
  const json = { done: false, waiting_for: "a range has no leader", unanswered: [] };
  let requests = 0;
  await page.route("**/api/v1/tenant?*", async (route) => {
    if (route.request().method() !== "DELETE") return route.fallback();
    if (++requests === 1) return route.fulfill({ json });
    if (requests === 2) await tab.sees(json.waiting_for, dialog);
    return route.fallback();
  });
  await tab.go("tenant", { tenant: TENANT });
  await begin("Delete", { "Type the tenant's name": "acme" });
  await fails("Delete the tenant", "not the name");
  assert.equal(requests, 0);
  await tab.inspect("delete");
  await dialog.getByLabel("Type the tenant's name").fill(TENANT);
  await tab.confirm(/1 retained message.*253 users/, "Delete the tenant", `Deleted ${TENANT}`);
  await disconnected(device);
  await tab.rows("globex").first().waitFor();
  assert.equal(await tab.card("All tenants").getByRole("link", { name: TENANT }).count(), 0);
});

await step("the next owner of the name finds nothing", async () => {
  await begin("Create a tenant", { Name: TENANT });
  await tab.confirm("its own topics", "Create", `Created ${TENANT}`);
  await tab.sees(/activePlannoneUsers0 users/, tab.card("State"));
  await tab.sees(/0 clients.*0 sessions.*Retained0 messages.*received0 messages/, page.locator(".tiles"));
  const { other } = await guest("successor", "admin", TENANT);
  await other.sees("Nothing has changed");
  const nouns = { users: "users", rules: "lists", sessions: "sessions", retained: "retained messages", bans: "bans" };
  for (const [name, noun] of Object.entries({ ...nouns, "tenant-usage": "rows", refusals: "refusals" })) {
    await other.go(name, { tenant: TENANT });
    await other.sees(new RegExp(`^0 ${noun}$`), other.page.getByRole("status"));
  }
  for (const node of cluster.nodes) assert.equal(await login(secret, DEVICE, node), null);
  assert.deepEqual(other.faults, []);
  await other.page.context().close();
  await tab.go("plans");
  await begin("Delete", {}, tab.rows(PLAN));
  await tab.confirm("cannot be undone", "Delete", `Deleted the plan ${PLAN}`);
  await tab.sees(/^0 plans$/, status);
});

await step("names with any characters stay text, and such a tenant can be deleted", async () => {
  const [[odd, shown], tenant] = [HOSTILE[4], `${HOSTILE_TENANT}\u200b`];
  await cluster.call("PATCH", "/plan", { plan: MARKUP, settings: { redirect_to: "<b>x:1" } });
  await cluster.call("POST", "/tenants", { tenant, settings: { plan: MARKUP } });
  await cluster.call("POST", "/users", { tenant, user: MARKUP, roles: [odd] });
  await cluster.call("PUT", "/rules", { tenant, scope: "role", name: odd, rules: [`# ${MARKUP}`, `allow all ${odd}`] });
  for (const [name, texts] of Object.entries({
    tenants: [MARKUP, HOSTILE_TENANT],
    plans: [MARKUP, "<b>x:1"],
    users: [MARKUP, shown],
    rules: [MARKUP, shown],
    tenant: [MARKUP, HOSTILE_TENANT],
  })) {
    await tab.go(name, { tenant });
    for (const text of texts) await tab.sees(text, page.locator("main"));
    assert.doesNotMatch(await page.innerText("main"), /\p{Cf}/u, name);
    await tab.checkLayout(name);
  }
  await begin("Delete", { "Type the tenant's name": `${HOSTILE_TENANT}\\u{200b}` });
  await tab.confirm(HOSTILE_TENANT, "Delete the tenant", `Deleted ${HOSTILE_TENANT}`);
});

cluster.stop();
await browser.close();
