// All tenants, and the quotas that are fullest.

import { quotaTone } from "../findings.js";
import { bytes, number, short, words } from "../format.js";
import { useWho } from "../hooks.js";
import { Card, QuotaUse, asId, tenantLink } from "../parts/basics.js";
import { List } from "../parts/list.js";
import { Table, column } from "../parts/table.js";
import { html } from "../preact.js";
import { useLive } from "../status.js";
import { askToCreate, stateBadge } from "./lifecycle.js";

export const figure = (name, field, unit, style = "minor") => column(name, `w2 number ${style}`, field, unit);

const COLUMNS = [
  column("Tenant", "w3", "name", tenantLink),
  { name: "State", style: "w2", cell: stateBadge, order: (row) => row.state },
  column("Plan", "w2 minor", "plan", asId),
  figure("Users", "users", number),
  figure("Clients", "clients", number, ""),
  figure("Sessions", "sessions", number),
  figure("Queued", "queued_bytes", bytes),
  figure("Retained", "retained", number),
  figure("Total received", "bytes_received", bytes),
  figure("Total sent", "bytes_sent", bytes),
];

/** @type {Columns<Schema<"QuotaUse">>} */
const QUOTA_COLUMNS = [
  column("Tenant", "w3", "tenant", tenantLink),
  column("Quota", "w2 minor", "key", words),
  {
    name: "Usage",
    style: "w5",
    cell: ({ key, used, limit }) =>
      html`<${QuotaUse} name=${key} tone=${quotaTone(used, limit)} ...${{ used, limit }} />`,
  },
  column("On node", "w1 minor", "node", short),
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
