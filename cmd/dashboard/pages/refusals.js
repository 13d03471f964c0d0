// The last refusal of recent clients.

import { cause, count } from "../format.js";
import { Choice, Id, Search, Time, clientLink, tenantLink } from "../parts/basics.js";
import { List, TenantSearch } from "../parts/list.js";
import { html, useMemo } from "../preact.js";
import { useLive } from "../status.js";

/** @type {import("../parts/table.js").Column<Schema<"Refusal">>[]} */
const COLUMNS = [
  {
    name: "Client id",
    style: "w3",
    cell: ({ tenant, client_id }) => clientLink({ tenant, client_id }),
    order: (row) => row.client_id,
  },
  { name: "Tenant", style: "w1 minor", cell: (row) => tenantLink(row.tenant), order: (row) => row.tenant ?? "" },
  { name: "Cause", style: "w4", cell: (row) => cause(row.kind), order: (row) => row.kind },
  { name: "Detail", style: "w3 minor", cell: (row) => html`<${Id} text=${row.detail} />` },
  { name: "In a row", style: "w1 number minor", cell: (row) => count(row.count, "time"), order: (row) => row.count },
  { name: "Last refused at", style: "w3 minor", cell: (row) => html`<${Time} at=${row.at} />`, order: (row) => row.at },
];

export function Refusals({ parameters }) {
  const { tenant, kind, client_id } = parameters;
  const kinds = new Set([...Object.keys(useLive().status.cluster?.refusals ?? {}), kind].filter(Boolean));
  const select = useMemo(() => (items) => items.filter((item) => !kind || item.kind === kind), [kind]);
  return html`
    <div class="card">
      <div class="filters">
        <${Search} label="Client id" name="client_id" parameters=${parameters} wide />
        <${TenantSearch} parameters=${parameters} />
        <${Choice}
          label="Cause"
          name="kind"
          parameters=${parameters}
          options=${[["", "all"], ...[...kinds].map((one) => [one, cause(one)])]}
        />
      </div>
      <p class="muted">The 1,000 most recently refused clients, each with its last refusal.</p>
      <${List}
        path="/refusals"
        query=${{ tenant, client_id, limit: 1000 }}
        noun="refusal"
        columns=${COLUMNS}
        select=${select}
      />
    </div>
  `;
}
