// The lists of connected clients and of persistent sessions.

import { byteRate, bytes, counted, keepsReconnecting, messageRate, short } from "../format.js";
import { Badge, Choice, Search, asId, asTime, clientLink, tenantLink } from "../parts/basics.js";
import { List, TenantSearch } from "../parts/list.js";
import { column } from "../parts/table.js";
import { html, useMemo } from "../preact.js";
import { useLive } from "../status.js";

/** What the API ranks clients by: name and unit. @type {Record<string, [string, (value: number) => string]>} */
export const MEASURES = {
  messages_received: ["Publishes most", messageRate],
  messages_sent: ["Receives most", messageRate],
  bytes_received: ["Sends most bytes", byteRate],
  bytes_sent: ["Receives most bytes", byteRate],
  backlog: ["Largest backlog", counted("message")],
};

export const CLIENT_ID = { ...column("Client id", "w4", "client_id"), cell: clientLink };
export const CONNECTED = {
  name: "Client",
  style: "w2 minor",
  cell: ({ connected }) =>
    html`<${Badge} tone=${connected ? "good" : "plain"}>${connected ? "connected" : "offline"}<//>`,
};

/** @type {Columns<Schema<"Client"> | Schema<"Session">>} */
const NAMES = [
  CLIENT_ID,
  column("Tenant", "w1", "tenant", tenantLink),
  column("User", "w1 minor", "user", asId),
  column("Node", "w1 minor", "node", short),
];

/** @type {Columns<Schema<"Client">>} */
const CLIENTS = [
  ...NAMES,
  {
    name: "Address",
    style: "w2 minor",
    cell: (row) => row.address ?? row.transport,
    order: (row) => row.address ?? "",
  },
  column("Connected at", "w3 minor", "connected_at", asTime),
  column("Received", "w1 number minor", "bytes_received", bytes),
  column("Sent", "w1 number minor", "bytes_sent", bytes),
];

/** @type {Columns<Schema<"Session">>} */
const SESSIONS = [
  ...NAMES,
  column("Queued", "w2 number", "queued", counted("message")),
  column("Size", "w1 number minor", "queued_bytes", bytes),
  CONNECTED,
  column("Expires", "w4 minor", "expires_at", asTime),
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
  const item = (one) => html`<li>${clientLink(one)} ${keepsReconnecting(one, at)}</li>`;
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
    CLIENT_ID,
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
