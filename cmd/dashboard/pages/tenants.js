// All tenants, and the quotas that are fullest.

import { quotaTone } from "../findings.js";
import { bytes, count, short, words } from "../format.js";
import { Card, QuotaUse, tenantLink } from "../parts/basics.js";
import { List } from "../parts/list.js";
import { Table } from "../parts/table.js";
import { html } from "../preact.js";
import { useLive } from "../status.js";

const figure = (name, field, unit, style = "minor") => ({
  name,
  style: `w2 number ${style}`,
  cell: (row) => unit(row[field]),
  order: (row) => row[field],
});
const counted = (noun) => (value) => count(value, noun);

const COLUMNS = [
  { name: "Tenant", style: "w3", cell: (row) => tenantLink(row.name), order: (row) => row.name },
  figure("Connected", "clients", counted("client"), ""),
  figure("Persistent", "sessions", counted("session")),
  figure("Queued", "queued_bytes", bytes),
  figure("Retained", "retained", counted("message")),
  figure("Total received", "bytes_received", bytes),
  figure("Total sent", "bytes_sent", bytes),
];

/** @type {import("../parts/table.js").Column<Schema<"QuotaUse">>[]} */
const QUOTA_COLUMNS = [
  { name: "Tenant", style: "w3", cell: (row) => tenantLink(row.tenant) },
  { name: "Quota", style: "w2 minor", cell: (row) => words(row.key) },
  {
    name: "Usage",
    style: "w5",
    cell: ({ key, used, limit }) =>
      html`<${QuotaUse} name=${key} tone=${quotaTone(used, limit)} ...${{ used, limit }} />`,
  },
  { name: "On node", style: "w1 minor", cell: (row) => short(row.node) },
];

const flattened = (items) => items.map(({ name, figures }) => ({ name, ...figures }));

function Quotas() {
  return html`
    <${Table}
      label="Quotas"
      style="fixed"
      columns=${QUOTA_COLUMNS}
      rows=${useLive().status.quotas}
      empty="No quota is in use."
    />
  `;
}

export const Tenants = () => html`
  <${Card} title="Highest quota usage"><${Quotas} /><//>
  <${Card} title="All tenants">
    <${List} path="/tenants" query=${{}} noun="tenant" columns=${COLUMNS} select=${flattened} />
  <//>
`;
