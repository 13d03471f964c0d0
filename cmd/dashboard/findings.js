// Says in words what is wrong, the worst first, each with the way to its cause.

import {
  between,
  cause,
  count,
  duration,
  keepsReconnecting,
  messageRate,
  number,
  share,
  short,
  words,
} from "./format.js";
import { asId } from "./parts/basics.js";
import { html } from "./preact.js";
import { href } from "./route.js";

/** A quota is nearly used up from this share on. */
const NEARLY = 0.9;
/** Entries by which a replica may be behind, as in the health of a range. */
export const BEHIND = 256;
/** Refusals of one cause in a minute from which they are a finding. */
const REFUSALS_MIN = 60;
/** Findings of one kind at most. */
const EACH_MAX = 3;

/** @typedef {{ level: "bad" | "warn" | "info", text: unknown, link: string, to: string }} Finding */

/** @param {Schema<"NodePage">} node */
export const isMember = (node) => !["left", "removed", "lost"].includes(node.status);
/** @param {Schema<"NodePage">} node */
export const isUp = (node) => ["alive", "suspect"].includes(node.status);

/** The same as a node's state in `/changes`. @param {Schema<"NodePage">} node */
export function stateOf({ status, draining, health }) {
  if (status !== "alive") return status;
  return draining ? "draining" : health === "impaired" ? "impaired" : status;
}

/** Word and tone of each state. */
const STATES = {
  alive: ["up", "good"],
  draining: ["draining", "info"],
  impaired: ["impaired", "warn"],
  suspect: ["suspect", "warn"],
  dead: ["down", "bad"],
  evicted: ["down, replaced", "bad"],
  joining: ["joining", "warn"],
  slow: ["slow", "warn"],
  shut_out: ["shut out", "bad"],
  unseen: ["not seen", "bad"],
  left: ["stopped", "plain"],
};

/** @returns {[string, string]} */
export const describeState = (/** @type {string} */ state) => STATES[state] ?? [state, "plain"];

/** @param {number} used @param {number} limit */
export const quotaTone = (used, limit) => (used >= limit ? "bad" : used >= NEARLY * limit ? "warn" : "good");

/** @param {Schema<"Status">} status @param {Schema<"Change">[]} changes @returns {Generator<Finding>} */
function* ofNodes(status, changes) {
  const way = { link: "Cluster", to: href("cluster") };
  for (const node of status.cluster?.nodes ?? []) {
    const [state, name] = [stateOf(node), `Node ${short(node.id)} at ${node.address}`];
    const last = changes.find(({ what }) => what.kind === "node" && what.node === node.id && what.to !== "evicted");
    const isKnown = last?.what.kind === "node" && last.what.to === (state === "evicted" ? "dead" : state);
    const since = isKnown ? ` (for ${between(last.at, status.at)})` : "";
    if (state === "dead" || state === "evicted") yield { level: "bad", text: `${name} is down${since}`, ...way };
    if (state === "unseen")
      yield { level: "bad", text: `${name} has not been seen since node ${short(status.node)} started`, ...way };
    if (state === "left") yield { level: "info", text: `${name} is stopped${since}`, ...way };
    if (node.cause && node.detail)
      yield { level: node.state === "slow" ? "warn" : "bad", text: `Node ${short(node.detail)}`, ...way };
    else if (state === "impaired") yield { level: "warn", text: `${name} reports that it is impaired${since}`, ...way };
    if (state === "draining") yield { level: "info", text: `${name} is draining${since}`, ...way };
  }
  for (const node of status.cluster?.reload_refused_by ?? []) {
    const text = `Node ${short(node)} has refused a reload, and may not start again: its log names the invalid file`;
    yield { level: "warn", text, ...way };
  }
  if (status.cluster?.is_rebalance_due)
    yield { level: "info", text: "Some nodes have many more clients than others: a rebalance is due", ...way };
  for (const node of status.cluster?.distant ?? []) {
    yield { level: "info", text: `Node ${short(node)} is far from the others, which lead in its place`, ...way };
  }
  for (const { node, reason } of status.unanswered) {
    if (status.cluster?.nodes.some((one) => one.id === node && (!isUp(one) || one.cause))) continue;
    yield {
      level: "warn",
      text: short(`The statistics of node ${node} are missing: ${reason}`),
      ...(status.cluster ? way : { link: "Clients", to: href("clients") }),
    };
  }
}

/** @param {Schema<"Status">} status @param {Schema<"RangePage">[]} ranges @returns {Generator<Finding>} */
function* ofRanges(status, ranges) {
  const way = { link: "Ranges", to: href("ranges", { only: "unwell" }) };
  const leaderless = status.cluster?.leaderless;
  if (leaderless) {
    const { ranges: names, for_s, sessions } = leaderless;
    const subject = names.length === 1 ? `Range ${names[0]} has` : `${count(names.length, "range")} have`;
    const whose = typeof sessions === "number" ? `about ${count(sessions, "session")}` : "the affected sessions";
    const effect = `${whose} cannot be served, and QoS 1 and 2 messages for them are delayed`;
    yield { level: "bad", text: `${subject} had no leader for ${duration(for_s)}: ${effect}`, ...way };
  }
  const lags = new Map();
  for (const { node, behind } of ranges.flatMap((range) => range.replicas)) {
    if (behind && behind > BEHIND) lags.set(node, [...(lags.get(node) ?? []), behind]);
  }
  for (const [node, all] of lags) {
    const most = number(Math.max(...all));
    const text = `Node ${short(node)} is up to ${most} log entries behind in ${count(all.length, "range")}`;
    yield { level: "warn", text, ...way };
  }
}

/** @param {Schema<"Status">} status @returns {Generator<Finding>} */
function* ofTenants(status) {
  for (const { tenant, name, trouble } of status.queues.slice(0, EACH_MAX)) {
    const text = `Queue ${name} is ${words(trouble)}`;
    yield { level: "warn", text, link: "Queue", to: href("queue", { tenant, name }) };
  }
  const full = status.quotas.filter(({ used, limit }) => quotaTone(used, limit) !== "good");
  for (const { tenant, key, node, used, limit } of full.slice(0, EACH_MAX)) {
    const isOfOneNode = node !== "all" && status.by_node.length + status.unanswered.length > 1;
    const where = isOfOneNode ? ` on node ${short(node)}` : "";
    const use = `${share(key, used, limit)}${where}`;
    const text = html`
      Tenant ${asId(tenant)} is ${used >= limit ? "at" : "near"} its quota of ${words(key)}: ${use}
    `;
    yield { level: "warn", text, link: "Tenant", to: href("tenant", { tenant }) };
  }
  if (full.length > EACH_MAX) {
    yield {
      level: "warn",
      text: `Other quotas at or near their limit: ${full.length - EACH_MAX}`,
      link: "Tenants",
      to: href("tenants"),
    };
  }
}

/** @param {Schema<"Status">} status @param {Point | undefined} rates @returns {Generator<Finding>} */
function* ofClients(status, rates) {
  for (const { tenant, client_id, percent, is_refusing } of status.sessions.slice(0, EACH_MAX)) {
    const state = is_refusing ? "is full, and makes publishes fail" : `is ${percent} % full`;
    const text = html`The session of ${asId(client_id)} ${state}: let its client connect, or end the session`;
    yield { level: is_refusing ? "bad" : "warn", text, link: "Session", to: href("client", { tenant, client_id }) };
  }
  for (const { tenant, client_id, ...series } of status.reconnecting.slice(0, EACH_MAX)) {
    const text = html`Client ${asId(client_id)} ${keepsReconnecting(series, status.at)}`;
    yield { level: "warn", text, link: "Client", to: href("client", { tenant, client_id }) };
  }
  for (const [kind, { last_minute }] of Object.entries(status.cluster?.refusals ?? {})) {
    const text = `${cause(kind)}: ${count(last_minute, "refusal")} in the last minute`;
    if (last_minute >= REFUSALS_MIN) yield { level: "warn", text, link: "Refusals", to: href("refusals", { kind }) };
  }
  if (rates?.dropped_per_s) {
    const text = `Subscribers are too slow: ${messageRate(rates.dropped_per_s)} are being dropped`;
    yield { level: "warn", text, link: "Slowest clients", to: href("clients", { by: "backlog" }) };
  }
}

/** @param {ReturnType<typeof import("./status.js").useLive>} live @param {Schema<"RangePage">[]} [ranges] */
export function examine({ status, changes = [], curve }, ranges = []) {
  const all = [
    ...ofRanges(status, ranges),
    ...ofNodes(status, changes),
    ...ofTenants(status),
    ...ofClients(status, curve.at(-1)),
  ];
  const findings = ["bad", "warn", "info"].flatMap((wanted) => all.filter(({ level }) => level === wanted));
  const members = status.cluster?.nodes.filter(isMember) ?? [];
  const [tone, verdict] = { bad: ["bad", "Degraded"], warn: ["warn", "Needs attention"] }[findings[0]?.level] ?? [
    "good",
    "Healthy",
  ];
  const nodes = members.length ? `${members.filter(isUp).length} of ${count(members.length, "node")} up` : "";
  return { findings, tone, verdict, nodes };
}
