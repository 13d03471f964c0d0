// All tenants, and the quotas that are fullest.

import { quotaTone } from "../findings.js";
import { bytes, number, short, words } from "../format.js";
import { useWho } from "../hooks.js";
import { Card, Id, QuotaUse, tenantLink } from "../parts/basics.js";
import { List } from "../parts/list.js";
import { Table } from "../parts/table.js";
import { html } from "../preact.js";
import { useLive } from "../status.js";
import { askToCreate, stateBadge } from "./lifecycle.js";

export const figure = (name, field, unit, style = "minor") => ({
  name,
  style: `w2 number ${style}`,
  cell: (row) => unit(row[field]),
  order: (row) => row[field],
});

const COLUMNS = [
  { name: "Tenant", style: "w3", cell: (row) => tenantLink(row.name), order: (row) => row.name },
  { name: "State", style: "w2", cell: stateBadge, order: (row) => row.state },
  { name: "Plan", style: "w2 minor", cell: (row) => html`<${Id} text=${row.plan} />`, order: (row) => row.plan ?? "" },
  figure("Users", "users", number),
  figure("Clients", "clients", number, ""),
  figure("Sessions", "sessions", number),
  figure("Queued", "queued_bytes", bytes),
  figure("Retained", "retained", number),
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

const flattened = (items) => items.map(({ figures, ...tenant }) => ({ ...tenant, ...figures }));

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

export function Tenants() {
  const create = useWho().mayAdminister && html`<button onClick=${askToCreate}>Create a tenant</button>`;
  return html`
    <${Card} title="Highest quota usage"><${Quotas} /><//>
    <${Card} title="All tenants" actions=${create}>
      <${List} path="/tenants" query=${{}} noun="tenant" columns=${COLUMNS} select=${flattened} />
    <//>
  `;
}
