// Who subscribes to a topic.

import { Search, asId } from "../parts/basics.js";
import { List, TenantSearch } from "../parts/list.js";
import { TENANT, column } from "../parts/table.js";
import { html } from "../preact.js";
import { CLIENT_ID, CONNECTED } from "./clients.js";

/** @param {Schema<"Subscription">} row */
const options = (row) =>
  [`QoS ${row.qos}`, row.no_local && "no local", row.retain_as_published && "retain as published"]
    .filter(Boolean)
    .join(", ");

/** @type {Columns<Schema<"Subscription">>} */
export const SUBSCRIPTION_COLUMNS = [
  column("Filter", "w4", "filter", asId),
  { name: "Options", style: "w2 minor", cell: options, order: (row) => row.qos },
];

/** @type {Columns<Schema<"Subscription">>} */
const COLUMNS = [CLIENT_ID, TENANT, ...SUBSCRIPTION_COLUMNS, CONNECTED];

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
