// The last refusal of recent clients.

import { cause, counted } from "../format.js";
import { Choice, Search, asId, asTime, clientLink } from "../parts/basics.js";
import { List, TenantSearch } from "../parts/list.js";
import { TENANT, column } from "../parts/table.js";
import { html, useMemo } from "../preact.js";
import { useLive } from "../status.js";

/** @type {Columns<Schema<"Refusal">>} */
const COLUMNS = [
  { ...column("Client id", "w3", "client_id"), cell: ({ tenant, client_id }) => clientLink({ tenant, client_id }) },
  TENANT,
  column("Cause", "w4", "kind", cause),
  column("Detail", "w3 minor", "detail", asId),
  column("In a row", "w1 number minor", "count", counted("time")),
  column("Last refused at", "w3 minor", "at", asTime),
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
