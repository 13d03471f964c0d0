// Who subscribes to a topic.

import { Badge, Id, Search, clientLink, tenantLink } from "../parts/basics.js";
import { List, TenantSearch } from "../parts/list.js";
import { html } from "../preact.js";

/** @param {Schema<"Subscription">} row */
const options = (row) =>
  [`QoS ${row.qos}`, row.no_local && "no local", row.retain_as_published && "retain as published"]
    .filter(Boolean)
    .join(", ");

/** @type {import("../parts/table.js").Column<Schema<"Subscription">>[]} */
export const SUBSCRIPTION_COLUMNS = [
  { name: "Filter", style: "w4", cell: (row) => html`<${Id} text=${row.filter} />`, order: (row) => row.filter },
  { name: "Options", style: "w2 minor", cell: options, order: (row) => row.qos },
];

/** @type {import("../parts/table.js").Column<Schema<"Subscription">>[]} */
const COLUMNS = [
  { name: "Client id", style: "w4", cell: clientLink, order: (row) => row.client_id },
  { name: "Tenant", style: "w1 minor", cell: (row) => tenantLink(row.tenant), order: (row) => row.tenant },
  ...SUBSCRIPTION_COLUMNS,
  {
    name: "Client",
    style: "w2 minor",
    cell: (row) =>
      html`<${Badge} tone=${row.connected ? "good" : "plain"}>${row.connected ? "connected" : "offline"}<//>`,
  },
];

export function Subscribers({ parameters }) {
  const { tenant, topic } = parameters;
  const isFilter = /[+#]/.test(topic ?? "");
  const explanation = !topic
    ? "All subscriptions."
    : isFilter
      ? "Subscriptions to exactly this filter."
      : "Subscriptions that match this topic.";
  return html`
    <div class="card">
      <div class="filters">
        <${Search} label="Topic" name="topic" placeholder="plant/7/temperature" parameters=${parameters} wide />
        <${TenantSearch} parameters=${parameters} />
      </div>
      <p class="muted">${explanation}</p>
      <${List}
        path="/subscriptions"
        query=${{ tenant, [isFilter ? "filter" : "topic"]: topic }}
        noun="subscription"
        columns=${COLUMNS}
      />
    </div>
  `;
}
