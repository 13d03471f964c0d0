// The lists of connected clients and of persistent sessions.

import { between, byteRate, bytes, count, messageRate, short } from "../format.js";
import { Badge, Choice, Id, Search, Time, clientLink, tenantLink } from "../parts/basics.js";
import { List, TenantSearch } from "../parts/list.js";
import { html, useMemo } from "../preact.js";
import { useLive } from "../status.js";

/** What the API ranks clients by: name and unit. @type {Record<string, [string, (value: number) => string]>} */
export const MEASURES = {
  messages_received: ["Publishes most", messageRate],
  messages_sent: ["Receives most", messageRate],
  bytes_received: ["Sends most bytes", byteRate],
  bytes_sent: ["Receives most bytes", byteRate],
  backlog: ["Largest backlog", (value) => count(value, "message")],
};

/** @type {import("../parts/table.js").Column<Schema<"Client"> | Schema<"Session">>[]} */
const NAMES = [
  { name: "Client id", style: "w4", cell: clientLink, order: (row) => row.client_id },
  { name: "Tenant", style: "w1", cell: (row) => tenantLink(row.tenant), order: (row) => row.tenant },
  { name: "User", style: "w1 minor", cell: (row) => html`<${Id} text=${row.user} />`, order: (row) => row.user },
  { name: "Node", style: "w1 minor", cell: (row) => short(row.node), order: (row) => row.node },
];

/** @type {import("../parts/table.js").Column<Schema<"Client">>[]} */
const CLIENTS = [
  ...NAMES,
  {
    name: "Address",
    style: "w2 minor",
    cell: (row) => row.address ?? row.transport,
    order: (row) => row.address ?? "",
  },
  {
    name: "Connected at",
    style: "w3 minor",
    cell: (row) => html`<${Time} at=${row.connected_at} />`,
    order: (row) => row.connected_at,
  },
  {
    name: "Received",
    style: "w1 number minor",
    cell: (row) => bytes(row.bytes_received),
    order: (row) => row.bytes_received,
  },
  { name: "Sent", style: "w1 number minor", cell: (row) => bytes(row.bytes_sent), order: (row) => row.bytes_sent },
];

/** @type {import("../parts/table.js").Column<Schema<"Session">>[]} */
const SESSIONS = [
  ...NAMES,
  { name: "Queued", style: "w2 number", cell: (row) => count(row.queued, "message"), order: (row) => row.queued },
  { name: "Size", style: "w1 number minor", cell: (row) => bytes(row.queued_bytes), order: (row) => row.queued_bytes },
  {
    name: "Client",
    style: "w2 minor",
    cell: (row) =>
      html`<${Badge} tone=${row.connected ? "good" : "plain"}>${row.connected ? "connected" : "offline"}<//>`,
  },
  {
    name: "Expires",
    style: "w4 minor",
    cell: (row) => row.expires_at && html`<${Time} at=${row.expires_at} />`,
    order: (row) => row.expires_at ?? "",
  },
];

function Filters({ parameters, children }) {
  const nodes = new Set([...useLive().status.by_node.map(({ node }) => node), parameters.node].filter(Boolean));
  return html`
    <div class="filters">
      <${Search} label="Client id begins with" name="id_prefix" parameters=${parameters} wide />
      <${Search} label="User" name="user" placeholder="all" parameters=${parameters} />
      <${TenantSearch} parameters=${parameters} />
      <${Choice}
        label="Node"
        name="node"
        parameters=${parameters}
        options=${[["", "all"], ...[...nodes].map((node) => [node, short(node)])]}
      />
      ${children}
    </div>
  `;
}

/** These are seldom connected when the list is read, so they stand above it. */
function Reconnecting() {
  const { reconnecting, at } = useLive().status;
  const item = (one) =>
    html`
      <li>
        ${clientLink(one)} keeps reconnecting: ${count(one.connects, "connection")} in ${between(one.since, at)}
      </li>
    `;
  return reconnecting.length > 0 && html`<ul class="notice warn">${reconnecting.map(item)}</ul>`;
}

/** The API ranks within a tenant. The other conditions apply to its answer. */
function Ranking({ parameters: { by, tenant, id_prefix = "", user, node } }) {
  const [name, unit] = MEASURES[by];
  const isWanted = (row) =>
    row.client_id.startsWith(id_prefix) && (!user || row.user === user) && (!node || row.node === node);
  const select = useMemo(
    () => (items) => items.map(({ client, value }) => ({ ...client, value })).filter(isWanted),
    [id_prefix, user, node],
  );
  const columns = [
    CLIENTS[0],
    { name, style: "w2 number", cell: (row) => unit(row.value), order: (row) => row.value },
    ...CLIENTS.slice(1, -2),
  ];
  return html`
    <${List} path="/clients/top" query=${{ by, tenant, limit: 1000 }} noun="client" ...${{ columns, select }} />
  `;
}

export function Clients({ parameters }) {
  const { id_prefix, user, tenant, node, by } = parameters;
  const options = [["", "All clients"], ...Object.entries(MEASURES).map(([measure, [name]]) => [measure, name])];
  return html`
    <${Reconnecting} />
    <div class="card">
      <${Filters} parameters=${parameters}><${Choice} label="Show" name="by" ...${{ parameters, options }} /><//>
      ${
        Object.hasOwn(MEASURES, by)
          ? html`<${Ranking} parameters=${parameters} />`
          : html`
            <${List} path="/clients" query=${{ id_prefix, user, tenant, node }} noun="client" columns=${CLIENTS} />
          `
      }
    </div>
  `;
}

export function Sessions({ parameters }) {
  const { id_prefix, user, tenant, node, connected, queued_min } = parameters;
  return html`
    <div class="card">
      <${Filters} parameters=${parameters}>
        <${Choice} label="Client" name="connected" parameters=${parameters} options=${[
          ["", "any"],
          ["true", "connected"],
          ["false", "offline"],
        ]} />
        <${Choice} label="Queue" name="queued_min" parameters=${parameters} options=${[
          ["", "any"],
          ["1", "not empty"],
          ["1000", "1,000 messages or more"],
        ]} />
      <//>
      <${List}
        path="/sessions"
        query=${{ id_prefix, user, tenant, node, connected, queued_min }}
        noun="session"
        columns=${SESSIONS}
      />
    </div>
  `;
}
