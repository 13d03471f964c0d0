// The bans in force, and the questions that add and lift one.

import { send } from "../api.js";
import { words } from "../format.js";
import { useWho } from "../hooks.js";
import { Badge, Field, Id, Time, tenantLink } from "../parts/basics.js";
import { ask, outcome } from "../parts/dialog.js";
import { List, TenantSearch } from "../parts/list.js";
import { html, useState } from "../preact.js";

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
    title: client_id ? html`Ban <${Id} text=${client_id} />?` : "Add a ban",
    body: html`
      <p>
        The ban applies to ${tenant ? html`the tenant <${Id} text=${tenant} />` : "all tenants"} on all nodes. Matching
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
    title: html`Lift the ban on <${Id} text=${value} />?`,
    body: html`<p>Clients with this ${words(kind)} can connect again immediately.</p>`,
    verb: "Lift the ban",
    run: async () => {
      const changed = await send("delete", "/bans", { tenant, kind, value });
      onDone();
      return outcome(`Lifted the ban on ${value}.`, changed);
    },
  });
}

export function Bans({ parameters }) {
  const [who, [version, setVersion]] = [useWho(), useState({})];
  const [tenant, reload] = [who.tenant ?? parameters.tenant, () => setVersion({})];
  /** @type {import("../parts/table.js").Column<Schema<"Ban">>[]} */
  const columns = [
    { name: "Banned", style: "w3", cell: (row) => html`<${Id} text=${row.value} />`, order: (row) => row.value },
    { name: "Kind", style: "w1", cell: (row) => words(row.kind), order: (row) => row.kind },
    { name: "Tenant", style: "w1 minor", cell: (row) => (row.tenant ? tenantLink(row.tenant) : "all") },
    {
      name: "Until",
      style: "w4 minor",
      cell: (row) => (row.until ? html`<${Time} at=${row.until} />` : "permanent"),
      order: (row) => row.until ?? "z",
    },
    { name: "Reason", style: "w2 minor", cell: (row) => html`<${Id} text=${row.reason} />` },
    { name: "Added by", style: "w1 minor", cell: (row) => html`<${Id} text=${row.created_by} />` },
  ];
  if (who.mayOperate)
    columns.push({
      name: "Action",
      style: "w1",
      cell: (row) =>
        row.locked && who.tenant
          ? html`<${Badge} tone="plain">locked<//>`
          : html`<button onClick=${() => askToLift(row, reload)}>Lift</button>`,
    });
  return html`
    <div class="card">
      <div class="filters">
        <${TenantSearch} parameters=${parameters} />
        ${who.mayOperate && html`<button onClick=${() => askToBan({ tenant }, reload)}>Add a ban</button>`}
      </div>
      <${List} path="/bans" query=${{ tenant }} noun="ban" ...${{ columns, version }} />
    </div>
  `;
}
