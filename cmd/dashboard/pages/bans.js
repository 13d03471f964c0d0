// The bans in force, and the questions that add and lift one.

import { send } from "../api.js";
import { words } from "../format.js";
import { useWho } from "../hooks.js";
import { Badge, Field, asId, asTime, tenantLink } from "../parts/basics.js";
import { ask, outcome } from "../parts/dialog.js";
import { List, TenantSearch, useActions } from "../parts/list.js";
import { column } from "../parts/table.js";
import { html } from "../preact.js";

const DURATIONS = [
  [3600, "1 hour"],
  [600, "10 minutes"],
  [86_400, "1 day"],
  [2_592_000, "30 days"],
  ["", "permanent"],
];

/** Bans a client id, or without one asks whom. @param {{ tenant?: string | null, client_id?: string }} whom */
export function askToBan({ tenant, client_id }, onDone) {
  const whom = html`
    <${Field} label="Kind">
      <select name="kind">
        <option value="client_id">client id</option>
        <option value="user">user</option>
        <option value="address">address or network</option>
      </select>
    <//>
    <${Field} label="Client id, user or address"><input name="value" required /><//>
  `;
  ask({
    title: client_id ? html`Ban ${asId(client_id)}?` : "Add a ban",
    body: html`
      <p>
        The ban applies to ${tenant ? html`the tenant ${asId(tenant)}` : "all tenants"} on all nodes. Matching
        clients are disconnected, and are refused until the ban ends. Their wills are not published. Their persistent
        sessions are kept.
      </p>
      ${!client_id && whom}
      <${Field} label="Duration">
        <select name="seconds">
          ${DURATIONS.map(([value, name]) => html`<option value=${value}>${name}</option>`)}
        </select>
      <//>
      <${Field} label="Reason (shown to other operators)"><input name="reason" /><//>
    `,
    verb: "Ban",
    run: async ({ kind = "client_id", value = client_id, seconds, reason }) => {
      const changed = await send("post", "/bans", {
        tenant,
        kind,
        value,
        duration_s: Number(seconds) || null,
        reason: reason || null,
      });
      onDone();
      return outcome(`Banned ${value}.`, changed);
    },
  });
}

/** @param {Schema<"Ban">} ban */
function askToLift({ tenant, kind, value }, onDone) {
  ask({
    title: html`Lift the ban on ${asId(value)}?`,
    body: html`<p>Clients with this ${words(kind)} can connect again immediately.</p>`,
    verb: "Lift the ban",
    run: async () =>
      outcome(`Lifted the ban on ${value}.`, await send("delete", "/bans", { tenant, kind, value }).finally(onDone)),
  });
}

export function Bans({ parameters }) {
  const [who, { version, button }] = [useWho(), useActions()];
  const tenant = who.tenant ?? parameters.tenant;
  /** @type {Columns<Schema<"Ban">>} */
  const columns = [
    column("Banned", "w3", "value", asId),
    column("Kind", "w1", "kind", words),
    { name: "Tenant", style: "w1 minor", cell: (row) => (row.tenant ? tenantLink(row.tenant) : "all") },
    {
      name: "Until",
      style: "w4 minor",
      cell: (row) => (row.until ? asTime(row.until) : "permanent"),
      order: (row) => row.until ?? "z",
    },
    column("Reason", "w2 minor", "reason", asId),
    column("Added by", "w1 minor", "created_by", asId),
  ];
  if (who.mayOperate)
    columns.push({
      name: "Action",
      style: "w1",
      cell: (row) =>
        row.locked && who.tenant ? html`<${Badge} tone="plain">locked<//>` : button("Lift", askToLift, row),
    });
  return html`
    <div class="card">
      <div class="filters">
        <${TenantSearch} parameters=${parameters} />
        ${who.mayOperate && button("Add a ban", askToBan, { tenant })}
      </div>
      <${List} path="/bans" query=${{ tenant }} noun="ban" ...${{ columns, version }} />
    </div>
  `;
}
