// What one tenant, or each, has used by day.

import { bytes, counted, duration } from "../format.js";
import { Search } from "../parts/basics.js";
import { List } from "../parts/list.js";
import { TENANT, column } from "../parts/table.js";
import { html } from "../preact.js";
import { figure } from "./tenants.js";

const DAY_S = 86_400;
const messages = counted("message");

const DAY = column("Day (UTC)", "w2", "day");
const FIGURES = [
  figure("Messages received", "messages_received", messages, ""),
  figure("Messages sent", "messages_sent", messages),
  figure("Bytes received", "bytes_received", bytes),
  figure("Bytes sent", "bytes_sent", bytes),
  figure("Connection time", "connection_seconds", duration),
  figure("Stored (24 h average)", "stored_byte_seconds", (value) => bytes(value / DAY_S)),
];

export function Usage({ parameters }) {
  const { tenant, from, to } = parameters;
  const columns = tenant ? [DAY, ...FIGURES] : [DAY, { ...TENANT, style: "w2" }, ...FIGURES];
  return html`
    <div class="card">
      <div class="filters">
        <${Search} label="First day" name="from" type="date" parameters=${parameters} />
        <${Search} label="Last day" name="to" type="date" parameters=${parameters} />
      </div>
      <p class="muted">The broker keeps the last 100 days. The CSV file has exact figures for all selected days.</p>
      <${List} path="/usage" query=${{ tenant, from, to }} noun="row" columns=${columns} wholeFile="usage" />
    </div>
  `;
}
