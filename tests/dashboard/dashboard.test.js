// The dashboard in Chromium, against three nodes under load. The tests are one story, and run in order: see run.sh.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { Tab, launch } from "./browser.js";
import { Cluster, until } from "./cluster.js";
import { attempt, publish, subscribe } from "./mqtt.js";
import { CROWD, HOSTILE, HOSTILE_TENANT, HOSTILE_USER, MARKUP, QUOTA, RESTLESS, WANTED } from "./names.js";
import { story } from "./story.js";

const [program, artifacts] = process.argv.slice(2);
/** For how long the cost of an open page is measured. */
const COST_S = Number(process.env.BIFRO_COST_SECONDS ?? 6);

const cluster = new Cluster(program, artifacts);
const [home, second, third] = cluster.nodes;
const [browser] = await Promise.all([launch(), cluster.ready()]);
const load = fork(
  fileURLToPath(new URL("load.js", import.meta.url)),
  cluster.nodes.map(({ mqtt }) => String(mqtt)),
);
const isLoaded = once(load, "message");
const tab = await Tab.open(browser, home.url, artifacts);
const { page } = tab;
const dialog = page.getByRole("dialog");
const { step, guest } = story(cluster, browser, tab);

await step("a browser gets the page under a strict policy, and a program the routes", async () => {
  assert.match(await (await fetch(home.url)).text(), /^bifro-uring .*\/metrics/s);
  const policy = (await tab.go())?.headers()["content-security-policy"] ?? "";
  assert.match(policy, /default-src 'none'; script-src 'self';/);
  assert.doesNotMatch(policy, /unsafe|\*/);
  const { headers } = await fetch(`${home.url}/dashboard/app.js`);
  assert.equal(
    (await fetch(`${home.url}/dashboard/app.js`, { headers: { "If-None-Match": headers.get("etag") ?? "" } })).status,
    304,
  );
  assert.equal((await fetch(`${home.url}/dashboard/..%2Fnode.toml`)).status, 404);
});

await step("without keys it works at once, and makes the first key", async () => {
  await tab.sees(/3 of 3 nodes up/, tab.card("Health"));
  await tab.sees("bifroctl keys add NAME --role admin");
  await tab.shoot("first-start");
  await tab.button("Create an admin key").click();
  cluster.key = await page.locator(".secret").innerText();
  await tab.button("Sign out").waitFor();
  await tab.button("I have saved the key").click();
  // Requests may have been under way between the key and the sign-in.
  tab.forgive(/401/);
  await tab.button("Sign out").click();
  await tab.sees("Sign in", page.locator("h1"));
  assert.deepEqual(await page.context().cookies(), []);
});

await step("signing in takes a right key, which the page does not keep", async () => {
  await page.reload();
  await tab.signIn("bfk_wrong");
  await tab.sees("the key is wrong", page.getByRole("alert"));
  tab.forgive(/401/);
  await tab.inspect("sign-in");
  await tab.signIn(cluster.key);
  await tab.card("Health").waitFor();
  const [{ name, value, httpOnly, sameSite }] = await page.context().cookies();
  assert.deepEqual({ httpOnly, sameSite }, { httpOnly: true, sameSite: "Strict" });
  const kept = await page.evaluate(() =>
    JSON.stringify([localStorage, sessionStorage, document.cookie, document.body.innerHTML]),
  );
  assert.ok(!(kept + value).includes(cluster.key.slice(-20)));

  const [Cookie, token] = [`${name}=${value}`, await page.evaluate(() => localStorage["bifro-token"])];
  const status = async (node, headers, method = "GET", path = "/whoami") =>
    (await fetch(`${node.url}/api/v1${path}`, { method, headers })).status;
  const both = { Cookie, "X-Bifro-Token": token };
  for (const node of cluster.nodes)
    await until("each node to accept the cookie", async () => (await status(node, both)) === 200);
  assert.equal(await status(home, { Cookie }, "POST", "/publish"), 401, "a forged request has no token");
  assert.equal(await status(home, { "X-Bifro-Token": token }), 401);
  assert.equal(await status(home, { ...both, Origin: "https://evil.example" }, "POST", "/publish"), 403);
  assert.equal(await status(home, both, "POST", "/login"), 403, "a cookie does not renew itself");
});

await step("ten thousand clients are sorted and scrolled with a few rows in the document", async () => {
  await isLoaded;
  await tab.go("clients", { id_prefix: "sensor-" });
  await tab.button("Client id").click();
  await tab.sees(/^10,000 clients$/, page.getByRole("status"));
  await tab.sees("sensor-00000", tab.rows("").first());
  await page.locator(".long").evaluate((list) => list.scrollTo(0, list.scrollHeight));
  await tab.sees(`sensor-0${CROWD - 1}`, tab.rows("").last());
  assert.ok((await tab.rows("").count()) < 60);
  await page.getByLabel("Node").selectOption({ label: third.id });
  await page.getByLabel("Client id begins with").fill("sensor-000");
  await tab.sees(/^33 clients$/, page.getByRole("status"));
  await tab.go("clients");
  await tab.sees(`${RESTLESS} keeps reconnecting`);
  await tab.inspect("clients");
});

await step("a client is found by keyboard, traced and disconnected", async () => {
  await page.getByLabel("Client id begins with").pressSequentially(WANTED);
  await tab.sees(/^1 client$/, page.getByRole("status"));
  const hasFocus = () =>
    page.evaluate((id) => document.activeElement?.matches("a") && document.activeElement.textContent === id, WANTED);
  for (let presses = 0; !(await hasFocus()); presses++) {
    assert.ok(presses < 25, "the Tab key reaches the client");
    await page.keyboard.press("Tab");
  }
  await page.keyboard.press("Enter");
  await tab.sees(WANTED, page.locator("h1:focus"));
  await tab.sees(/from client PUBLISH.*plant\/7731\/pressure.*1013 hPa/, tab.card("Live trace"));
  await tab.sees("orders/7731", tab.card("Subscriptions"));
  await tab.sees(/From client[1-9][\d.]* msg\/s/, tab.card("Messages"));
  const [local, utc] = (await page.locator("time").first().innerText()).match(/\d\d:\d\d:\d\d/g) ?? [];
  assert.equal(
    (Date.parse(`1970-01-02T${local}Z`) - Date.parse(`1970-01-01T${utc}Z`)) % 86_400_000,
    5.5 * 3_600_000,
    "India is ahead of UTC",
  );
  await tab.inspect("client");
  await tab.button("Disconnect").click();
  await tab.inspect("disconnect");
  await tab.confirm("Its session and queue are kept", "Disconnect", /Closed 1 connection/);
  await tab.sees("not connected", tab.card("Connection and session"));
  await tab.sees("disconnected by an operator", tab.card("Live trace"));
});

await step("its queue is read and cleared, and it is banned and let in again", async () => {
  await cluster.call("POST", "/publish", { topic: "orders/7731", payload: "open the valve", qos: 1 });
  await tab.sees("open the valve", tab.card("Queue"));
  await tab.button("Clear the queue").click();
  await tab.confirm(/currently 1 message/, "Clear the queue", /Dropped 1 message/);
  await tab.button("Ban").click();
  await tab.confirm("refused until the ban ends", "Ban", `Banned ${WANTED}`);
  await tab.go("bans");
  await tab.button("Lift", tab.rows(WANTED)).click();
  await tab.confirm("can connect again", "Lift the ban", "Lifted");
  await tab.sees(/^0 bans$/, page.getByRole("status"));
});

await step("a message is published and appears in the tail", async () => {
  await tab.go("subscribers", { topic: "plant/9/note" });
  await tab.rows("sensor-00001").waitFor();
  await tab.inspect("subscribers");
  await tab.go("tail");
  await page.getByLabel("Filter", { exact: true }).fill("plant/+/note");
  await tab.sees(/^live$/, page.getByRole("status"));
  await tab.card("Publish").getByLabel("Topic").fill("plant/9/note");
  await page.getByLabel("Payload").fill("hello from the dashboard");
  await Promise.all([
    tab.sees(/Published/, page.locator(".toast")),
    page.getByRole("button", { name: /^Publish/ }).click(),
  ]);
  await tab.sees("hello from the dashboard", tab.rows("plant/9/note"));
  await tab.inspect("tail");
});

await step("a retained message is read and deleted, and then a branch", async () => {
  await tab.go("retained", { filter: "config/#" });
  await tab.button("limits", tab.rows("roof")).click();
  await tab.sees('{"room":"roof","max":30}', dialog);
  await page.keyboard.press("Escape");
  await tab.inspect("retained");
  await tab.button("Delete", tab.rows('"roof"')).click();
  await tab.confirm("config/roof/limits", "Delete", /Deleted 1 retained message/);
  await tab.sees(/^2 retained messages$/, page.getByRole("status"));
  assert.equal(await tab.rows("roof").count(), 0);
  await tab.button("Delete", tab.rows("config/")).click();
  await tab.confirm(/deletes 2 retained messages/, "Delete", /Deleted 2 retained messages/);
  await tab.sees(/^0 retained messages$/, page.getByRole("status"));
});

await step("a request is sent from the page of a client, and its reply is read", async () => {
  const device = await attempt(second.mqtt, "heater");
  assert.ok(device);
  device.write(subscribe("heater/+"));
  await once(device, "data");
  device.on("data", (command) => {
    const id = /heater\/(\d+)temperature/.exec(command.toString())?.[1];
    if (id) device.write(publish(`replies/${id}`, "21.5 degrees"));
  });
  await tab.go("client", { tenant: "default", client_id: "heater" });
  const card = tab.card("Request");
  const send = async (topic, command) => {
    await card.getByLabel("Command topic").fill(topic);
    await card.getByLabel("Command", { exact: true }).fill(command);
    await tab.button("Send the request", card).click();
  };
  await send("heater/${id}", "temperature");
  await tab.sees(/Reply after \d+ ms.*21\.5 degrees/s, card);
  await tab.inspect("request");
  await card.getByLabel("Seconds to wait").fill("1");
  await send("heater/${id}", "unknown");
  await tab.sees("no reply has come", card.getByRole("alert"));
  tab.forgive(/504.*request/);
  // The page of a client asks for it every few seconds, and would get 404 once the client is gone.
  await tab.go("delayed");
  await tab.sees(/^0 delayed messages$/, page.getByRole("status"));
  device.destroy();
});

await step("a delayed message is cancelled, and then a branch", async () => {
  for (const room of ["cellar", "hall", "roof"]) {
    await cluster.call("POST", "/publish", { topic: `$delayed/3600/lamps/${room}`, payload: "off", qos: 1 });
  }
  await tab.go("delayed", { filter: "lamps/#" });
  await tab.sees(/^3 delayed messages$/, page.getByRole("status"));
  await tab.inspect("delayed");
  await tab.button("Cancel", tab.rows("lamps/hall")).click();
  await tab.confirm("lamps/hall", "Cancel the message", "The message is cancelled.");
  await tab.sees(/^2 delayed messages$/, page.getByRole("status"));
  const { items } = await cluster.call("GET", "/delayed");
  assert.deepEqual(items.map(({ message }) => message.topic).sort(), ["lamps/cellar", "lamps/roof"]);
  await tab.button("Cancel all that match").click();
  await tab.confirm(/cancels 2 delayed messages/, "Cancel the messages", /Cancelled 2 messages/);
  await tab.sees(/^0 delayed messages$/, page.getByRole("status"));
});

await step("a tenant at its quota stands out, and settings are checked like the file", async () => {
  await tab.go("tenants");
  await tab.sees(new RegExp(`${QUOTA} of ${QUOTA} connections.*at quota`), tab.rows("acme"));
  await tab.inspect("tenants");
  await tab.card("Highest quota usage").getByRole("link", { name: "acme" }).click();
  await tab.sees("[tenant.NAME]", tab.rows("quota.total_connections"));
  await page.getByLabel("Key contains").fill("qos");
  await tab.button("Change maximum_qos").click();
  await dialog.getByRole("textbox").fill("3");
  await page.keyboard.press("Enter");
  await tab.sees(/maximum_qos.*0 to 2/, dialog.getByRole("alert"));
  tab.forgive(/400.*tenant/);
  await dialog.getByRole("textbox").fill("1");
  await tab.confirm("on all nodes", "Save", "Saved maximum_qos");
  await tab.sees(/QoS 1the API/, tab.rows("maximum_qos"));
  await tab.inspect("tenant");
  await tab.button("Reset maximum_qos").click();
  await tab.confirm("restores the configured value", "Reset", "Reset maximum_qos");
  await tab.sees(/QoS 2default/, tab.rows("maximum_qos"));
  await tab.go("tenant", { tenant: "default" });
  await tab.sees(/sensor-\d+ msg\/s/, tab.card("Busiest clients"));
});

await step("hostile names are text in every list, title and download", async () => {
  for (const [value] of HOSTILE)
    await cluster.call("POST", "/bans", { tenant: HOSTILE_TENANT, kind: "client_id", value, reason: MARKUP });
  await cluster.call("PATCH", "/tenant", { tenant: HOSTILE_TENANT, settings: { redirect_to: "<b>x:1" } });
  const [names, user] = [HOSTILE.map(([, shown]) => shown), HOSTILE_USER];
  /** @type {[string, object, string[]][]} */
  const lists = [
    ["clients", { user }, [...names, user]],
    ["sessions", { user }, names],
    ["refusals", { kind: "unauthenticated_client" }, names],
    ["bans", {}, [...names, HOSTILE_TENANT]],
    ["subscribers", {}, names],
    ["retained", { filter: "odd/#" }, names],
    ["tail", { filter: "odd/#" }, names],
    ["tenants", {}, [HOSTILE_TENANT]],
    ["tenant", { tenant: HOSTILE_TENANT }, [HOSTILE_TENANT, "<b>x:1"]],
    ["overview", {}, names],
    ["client", { client_id: HOSTILE[4][0], user }, [`odd/${names[4]}`]],
  ];
  for (const [name, parameters, expected] of lists) {
    await tab.go(name, parameters);
    for (const text of expected) await tab.sees(text, page.locator("main"));
    const tooltips = await page
      .locator("[title]")
      .evaluateAll((all) => all.map((one) => one.getAttribute("title")).join());
    assert.doesNotMatch(tooltips + (await page.locator("main").textContent()), /(?!\n)[\p{Cc}\p{Cf}]/u, name);
    if (name === "tail") await tab.button("Pause").click();
    if (["sessions", "refusals", "bans"].includes(name)) {
      await tab.inspect(`hostile-${name}`);
    } else {
      await tab.checkLayout(name);
      await tab.shoot(`hostile-${name}`);
    }
  }
  assert.equal(await page.title(), `${names[4]} · bifro-uring`);
  await tab.go("clients", { user });
  await tab.sees(/^10 clients$/, page.getByRole("status"));
  const csv = await tab.download();
  assert.equal(csv.trimEnd().split("\r\n").length, 1 + HOSTILE.length);
  assert.ok(csv.includes(`"'=cmd|' x'!A1"`) && csv.includes(`"""'><iframe`) && csv.includes(names[5]), csv);
});

await step("a viewer has no button that changes anything, and a revoked key ends its sign-in", async () => {
  const { other, id } = await guest("watcher", "viewer");
  /** @type {[string, object, string][]} */
  const pages = [
    ["client", { client_id: MARKUP }, "Keep-alive"],
    ["bans", {}, MARKUP],
    ["tail", {}, "Enter a filter"],
    ["retained", { filter: "odd/#" }, MARKUP],
    ["tenant", { tenant: "acme" }, "maximum_qos"],
    ["cluster", {}, "replicas"],
    ["ranges", {}, "inbox:0"],
  ];
  const writes =
    /^(Disconnect|Ban$|End the|Clear the|Add a|Lift|Publish|Delete|Change|Reset|Drain|Undrain|Remove|Move)/;
  for (const [name, parameters, text] of pages) {
    await Promise.all(
      [tab, other].map((one) => one.go(name, parameters).then(() => one.sees(text, one.page.locator("main")))),
    );
    await page.getByRole("button", { name: writes }).first().waitFor();
    assert.equal(await other.page.getByRole("button", { name: writes }).count(), 0, name);
  }
  await cluster.call("DELETE", `/keys?id=${id}`);
  await other.sees("You have been signed out");
  other.forgive(/401/);
  assert.deepEqual(other.faults, []);
  await other.page.context().close();
});

await step("the key of a tenant sees nothing of others", async () => {
  const { other, key } = await guest("globex-ops", "operator", "globex");
  await other.sees(/Connected40 clients/);
  await other.sees("Healthy", other.card("Health"));
  await other.sees("Nothing has changed");
  assert.deepEqual(await other.page.locator("header nav a").allInnerTexts(), [
    "Overview",
    "Clients",
    "Topics",
    "Queues",
    "Tenants",
  ]);
  const answers = JSON.stringify([
    await cluster.call("GET", "/status", undefined, key),
    await cluster.call("GET", "/changes", undefined, key),
  ]);
  assert.doesNotMatch(answers, new RegExp(`acme|default|${RESTLESS}|127\\.0\\.0\\.1|throttled`));
  await assert.rejects(cluster.call("GET", "/history", undefined, key), /403/);
  assert.deepEqual(other.faults, []);
  await other.shoot("overview-of-a-tenant");
  await other.page.context().close();
});

await step("a list of a million rows is read in bounded parts", async () => {
  const [model] = (await cluster.call("GET", "/clients?limit=1")).items;
  await page.route("**/api/v1/clients?*", (route) => {
    const query = new URL(route.request().url()).searchParams;
    const [from, limit] = [Number(query.get("cursor")), Number(query.get("limit"))];
    const items = Array.from({ length: limit }, (_, index) => ({ ...model, client_id: `row-${from + index}` }));
    return route.fulfill({
      json: { items, next_cursor: from + limit < 1e6 ? String(from + limit) : null, unanswered: [] },
    });
  });
  await tab.go("clients");
  await tab.sees(/^100 clients so far$/, page.getByRole("status"));
  await page.locator(".long").evaluate((list) => list.scrollTo(0, list.scrollHeight));
  await tab.sees(/^1,100 clients so far$/, page.getByRole("status"));
  await tab.button("Client id").click();
  await tab.sees(/^20,000 clients; more exist, and only the loaded rows are sorted/, page.getByRole("status"));
  await tab.button("Next clients").click();
  await tab.sees("row-20000", tab.rows("").first());
  assert.ok((await tab.rows("").count()) < 60);
  // The list is still reading, with cursors that the node would refuse. Only a new document surely ends that.
  await page.goto("about:blank");
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

await step("the first view and an open page are cheap", async (context) => {
  const cost = async () => {
    const [seconds, began] = [cluster.adminSeconds(), performance.now()];
    await sleep(COST_S * 1000);
    return (100 * (cluster.adminSeconds() - seconds)) / ((performance.now() - began) / 1000);
  };
  await page.addInitScript(() => {
    const watch = new MutationObserver(
      () => document.querySelector(".verdict") && (performance.mark("shown"), watch.disconnect()),
    );
    watch.observe(document, { childList: true, subtree: true });
  });
  const views = [];
  for (let round = 0; round < 3; round++) {
    await page.goto("about:blank");
    await tab.go();
    await tab.card("Health").waitFor();
    views.push(Math.round(await page.evaluate(() => performance.getEntriesByName("shown")[0].startTime)));
  }
  await tab.sees("Wrong credentials", tab.card("Refusals by cause"));
  await tab.sees(/Received[1-9][\d,]* msg\/s/, page.locator(".tiles"));
  const open = await cost();
  await page.goto("about:blank");
  context.diagnostic(`first view: ${views.join(", ")} ms`);
  context.diagnostic(
    `admin thread: ${open.toFixed(2)} % of a core with the overview open, ${(await cost()).toFixed(2)} % without`,
  );
  assert.ok(open < 10, "even without optimisation");
});

await step("hours of status do not grow the tab", async (context) => {
  const other = await Tab.open(browser, home.url, artifacts);
  // The stream is replaced by one that the test feeds, with a real status whose clock it winds on.
  await other.page.addInitScript(
    (text) => {
      const [realFetch, began] = [fetch, Date.now()];
      let [stream, seconds] = [/** @type {ReadableStreamDefaultController | null} */ (null), 0];
      window.fetch = async (url, options) =>
        String(url).includes("streams/status")
          ? new Response(new ReadableStream({ start: (one) => void (stream = one) }))
          : realFetch(url, options);
      window["pass"] = async (minutes) => {
        while (!stream) await new Promise((resolve) => setTimeout(resolve, 50));
        for (const end = seconds + 60 * minutes; seconds < end; seconds += 2) {
          const event = text.replace(/"at":"[^"]*"/g, `"at":"${new Date(began + 1000 * seconds).toISOString()}"`);
          stream.enqueue(new TextEncoder().encode(`data: ${event}\n\n`));
          if (seconds % 300 === 0) await new Promise(requestAnimationFrame);
        }
        await new Promise((resolve) => setTimeout(resolve, 500));
      };
    },
    JSON.stringify(await cluster.call("GET", "/status")),
  );
  await other.go();
  await other.signIn(cluster.key);
  const after = async (minutes) => {
    await other.page.evaluate(`pass(${minutes})`);
    return other.weigh();
  };
  const weights = [await after(2), await after(60), await after(60)];
  context.diagnostic(`after 2 minutes, 1 hour and 2 hours: ${JSON.stringify(weights)}`);
  // One collection may leave garbage behind. A leak outlasts all of them.
  await until("the tab to weigh as much as an hour before", async () => {
    const [{ kib, nodes, listeners }, before] = [await other.weigh(), weights[1]];
    return kib < before.kib + 400 && nodes <= before.nodes + 20 && listeners <= before.listeners;
  });
  assert.deepEqual(other.faults, []);
  await other.page.context().close();
});

await step("a leader is moved, and a node is drained and undrained", async () => {
  await tab.go("ranges");
  await tab.sees("well", tab.rows("inbox:3"));
  await tab.inspect("ranges");
  await tab.button("Move the leader of inbox:3").click();
  const successor = await dialog.locator("option:checked").innerText();
  await tab.confirm("wait for one election", "Move the leader", `inbox:3 is led by ${successor}`);
  await tab.sees(successor, tab.rows("inbox:3").locator("td").nth(2));
  await tab.go("cluster");
  await tab.sees(/\d clients/, tab.rows(second.id));
  await tab.button(`Drain ${second.id}`).click();
  await tab.sees(/The node's 3,33\d connections are closed/, dialog);
  await tab.shoot("drain");
  await tab.confirm(/only 2 replicas/, "Drain", `${second.id} is draining`);
  await tab.sees(/draining.*\D0 clients.*\D0 replicas/, tab.rows(second.id));
  await tab.sees(`admin drained node ${second.id}`, tab.card("Changes in the last hour"));
  await tab.shoot("drained");
  await tab.button(`Undrain ${second.id}`).click();
  await tab.confirm("accepts clients again", "Undrain", "is back in service");
  await cluster.ready();
});

await step("a node dies, and the overview names it, the restless client and the full tenant", async () => {
  await tab.sees("The cluster survives any one node.", tab.card("Nodes"));
  third.child.kill("SIGKILL");
  await tab.sees(/^down$/, tab.rows(third.id).locator(".badge"));
  await tab.sees("The cluster does not survive another failure", tab.card("Nodes"));
  await tab.sees("down", page.locator(".timeline li").filter({ hasText: third.id }));
  await tab.sees(`Node ${third.id} went down`, tab.card("Changes in the last hour"));
  await tab.inspect("cluster");
  await page.locator("a.health").click();
  await tab.sees(/Degraded: 2 of 3 nodes up/, tab.card("Health"));
  await tab.sees(new RegExp(`Node ${third.id} .* is down \\(for \\d+ s`), tab.card("Health"));
  await tab.sees(`Client ${RESTLESS} keeps reconnecting`, tab.card("Health"));
  await tab.sees("Tenant acme is at its quota of connections", tab.card("Health"));
  await tab.inspect("overview");
  await tab.button("Theme: system").click();
  assert.equal(await page.evaluate(() => getComputedStyle(document.body).backgroundColor), "rgb(14, 18, 24)");
  await tab.shoot("overview-dark");
});

await step("without a majority it says who waits", async () => {
  second.child.kill("SIGKILL");
  await tab.sees(/16 ranges have had no leader for \d+ s: about \d+ sessions? cannot be served/, tab.card("Health"));
  await tab.shoot("no-majority");
});

await step("it says when its own node is gone, and resumes when that is back", async () => {
  home.child.kill("SIGSTOP");
  await tab.sees("No connection", page.locator("header"));
  await tab.sees("This page shows data from", page.getByRole("alert"));
  await tab.shoot("no-contact");
  home.child.kill("SIGCONT");
  await tab.sees("Degraded", page.locator("header"));
  tab.forgive(/net::/);
});

load.kill();
cluster.stop();
await browser.close();
