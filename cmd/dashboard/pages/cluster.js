// The nodes, now and over the last hour; drain, undrain and remove.

import { send } from "../api.js";
import { describeState, isMember, isUp, stateOf } from "../findings.js";
import { bytes, count, duration, messageRate, short } from "../format.js";
import { useAnswer, useWho } from "../hooks.js";
import { Badge, Card } from "../parts/basics.js";
import { Changes } from "../parts/changes.js";
import { ask } from "../parts/dialog.js";
import { Table } from "../parts/table.js";
import { Timeline } from "../parts/timeline.js";
import { html } from "../preact.js";
import { href } from "../route.js";
import { useLive } from "../status.js";

const LOADS_MS = 5_000;
const RANGES_MS = 10_000;
/** Replicas of a range, if there are enough nodes. */
const REPLICAS = 3;
/** How many roles there are. */
const ROLES = 5;

/** @typedef {Schema<"NodePage">} Node */

const command = (path, fields) => send("post", path, fields).then(({ detail }) => short(detail));

/** @param {Node} node @param {Node[]} all */
function askToDrain({ id, load, roles }, all) {
  const hosts = all.filter((one) => one.id !== id && isUp(one) && !one.draining && one.roles.includes("inbox")).length;
  const few = hosts
    ? `Each range will have only ${count(hosts, "replica")}, so it cannot survive the loss of another node.`
    : "No other node can take this node's replicas, so the drain will be refused.";
  ask({
    title: `Drain node ${short(id)}?`,
    body: html`
      <ul>
        <li>
          The node's ${load ? count(load.connections, "connection") : "connections"} are closed gradually, and new
          connections are refused. MQTT 5 clients are redirected to another node.
        </li>
        <li>Its ${load ? count(load.replicas, "replica") : "replicas"} move to the other nodes, with their sessions.</li>
        <li>The node keeps running, and you can cancel the drain.</li>
      </ul>
      ${roles.includes("inbox") && hosts < REPLICAS && html`<p class="notice warn">${few}</p>`}
    `,
    verb: "Drain",
    run: () => command("/nodes/drain", { node: id }),
  });
}

/** @param {Node} node */
function askToUndrain({ id }) {
  ask({
    title: `Cancel the drain of node ${short(id)}?`,
    body: html`
      <p>
        The node accepts clients again, and receives its share of the replicas. Clients that have moved to other nodes
        stay there.
      </p>
    `,
    verb: "Undrain",
    isHarmless: true,
    run: () => command("/nodes/undrain", { node: id }),
  });
}

/** @param {Node} node */
function askToRemove(node) {
  const dead = html`
    <p>
      The other nodes replace this node immediately, and rebuild its replicas from their own copies. The removal is
      refused if a range has no majority without this node.
    </p>
    <label>
      <input type="checkbox" name="lost" /> The node's disk is lost: force the removal, and never let the node rejoin
      with its old data
    </label>
  `;
  ask({
    title: `Remove node ${short(node.id)}?`,
    body: isUp(node)
      ? html`<p>The node stops and leaves the cluster. This is refused if it still has replicas or connections.</p>`
      : dead,
    verb: "Remove",
    run: ({ lost }) => command("/nodes/remove", { node: node.id, lost: Boolean(lost) }),
  });
}

function askToRebalance() {
  ask({
    title: "Rebalance the clients?",
    body: html`<p>The fullest nodes close connections gradually, without wills, until all have about as many.</p>`,
    verb: "Rebalance",
    run: () => command("/nodes/rebalance", {}),
  });
}

/** @param {Node} node @param {Node[]} all @param {string} local a node cannot remove itself */
function actions(node, all, local) {
  const button = (verb, question) =>
    html`
      <button key=${verb} aria-label=${`${verb} ${short(node.id)}`} onClick=${() => question(node, all)}>
        ${verb}
      </button>
    `;
  const isRemovable = node.id !== local && isMember(node) && (node.draining || !isUp(node));
  const drain = node.draining ? button("Undrain", askToUndrain) : button("Drain", askToDrain);
  return html`${isUp(node) && drain} ${isRemovable && button("Remove", askToRemove)}`;
}

/** What the cluster would survive, and the replicas that are being made. @param {{ version: number }} props */
function Survival({ version }) {
  const { survives, moving } = useAnswer("/ranges", {}, { everyMs: RANGES_MS, version }).answer ?? {};
  const left = moving && `${bytes(moving.bytes)}, about ${duration(moving.left_s)} left`;
  return html`
    ${survives && html`<p class=${survives.any_node ? "" : "notice warn"}>The cluster ${short(survives.detail)}.</p>`}
    ${moving && html`<p>Creating ${count(moving.replicas, "new replica")}: ${left}.</p>`}
  `;
}

export function Cluster() {
  const [who, { status, byNode }] = [useWho(), useLive()];
  const nodes = status.cluster?.nodes ?? [];
  const loads = useAnswer(nodes.length ? "/nodes" : null, {}, { everyMs: LOADS_MS, version: status.changed_at }).answer
    ?.nodes;
  if (!nodes.length)
    return html`<p class="card">This is a single node. Its configuration has no <code>[cluster]</code> table.</p>`;
  const rows = nodes.map((node) => ({
    ...node,
    load: isUp(node) ? loads?.find(({ id }) => id === node.id)?.load : null,
  }));
  const state = (node) => {
    const [word, tone] = describeState(node.state && node.state !== "well" ? node.state : stateOf(node));
    return html`<${Badge} tone=${tone}>${word}<//>`;
  };
  const rate = (node) => byNode.get(node.id)?.messages_received_per_s;
  /** @type {Columns<Node>} */
  const columns = [
    {
      name: "Node",
      cell: ({ id }) => html`<b>${short(id)}</b><span class="muted minor">${id.slice(short(id).length)}</span>`,
    },
    { name: "State", cell: state },
    { name: "Host", style: "minor", cell: (node) => node.host },
    { name: "Address", style: "minor", cell: (node) => node.address },
    {
      name: "Roles",
      style: "minor",
      cell: ({ roles }) =>
        html`<span title=${roles.join(", ")}>${roles.length === ROLES ? "all" : roles.join(", ")}</span>`,
    },
    {
      name: "Connected",
      style: "number minor",
      cell: ({ id, load }) =>
        load && html`<a href=${href("clients", { node: id })}>${count(load.connections, "client")}</a>`,
    },
    { name: "Received", style: "number minor", cell: (node) => byNode.has(node.id) && messageRate(rate(node) ?? 0) },
    { name: "Holds", style: "number minor", cell: ({ load }) => load && count(load.replicas, "replica") },
    { name: "Leads", style: "number minor", cell: ({ load }) => load && count(load.led, "range") },
  ];
  if (nodes.some((node) => node.zone)) columns.splice(2, 0, { name: "Zone", cell: (node) => node.zone });
  if (who.mayAdminister) columns.push({ name: "Action", cell: (node) => actions(node, rows, status.node) });
  return html`
    <${Card} title="Nodes">
      <${Survival} version=${status.changed_at} />
      ${
        status.cluster?.is_rebalance_due &&
        html`<p class="notice info">
          A rebalance is due. ${who.mayAdminister && html`<button onClick=${askToRebalance}>Rebalance</button>`}
        </p>`
      }
      <${Table} label="All nodes" identify="id" ...${{ columns, rows }} />
    <//>
    <${Card} title="Timeline"><${Timeline} /><//>
    <${Changes} only=${(page) => page === "cluster" || page === "ranges"} />
  `;
}
