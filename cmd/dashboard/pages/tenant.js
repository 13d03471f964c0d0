// One tenant: its state, figures, quotas, busiest clients and settings.

import { send } from "../api.js";
import { quotaTone } from "../findings.js";
import { amount, bytes, count, words } from "../format.js";
import { useAnswer, useWho } from "../hooks.js";
import {
  Badge,
  Card,
  Failure,
  Field,
  QuotaUse,
  Tiles,
  Unanswered,
  asId,
  clientLink,
  nothing,
} from "../parts/basics.js";
import { ask, outcome } from "../parts/dialog.js";
import { Table, column } from "../parts/table.js";
import { html, useState } from "../preact.js";
import { href } from "../route.js";
import { MEASURES } from "./clients.js";
import { Lifecycle } from "./lifecycle.js";
import { tilesOf } from "./overview.js";

const POLL_MS = 5_000;
/** A ranking reads every client twice. */
const RANKING_MS = 30_000;

const SOURCES = {
  api: "the API",
  webhook: "the webhook",
  tenant: "[tenant.NAME]",
  plan: "the plan",
  tenant_defaults: "[tenant_defaults]",
  default: "default",
};

/** The keys for which 0 is no limit. */
const UNLIMITED_AT_ZERO = /^quota\.|^(publish_rate|users)_max$|_per_s_max$|_fanout_|^retained_match/;

const asText = (value) => (Array.isArray(value) ? JSON.stringify(value) : String(value));

/** @param {Pick<Schema<"Setting">, "key" | "value">} setting */
function shown({ key, value }) {
  if (typeof value === "number") return value === 0 && UNLIMITED_AT_ZERO.test(key) ? "unlimited" : amount(key, value);
  return asId(asText(value));
}

/** The broker judges the value, as it judges the file. What is no number goes as it was typed, and is refused there. */
function parsed(text, old) {
  if (typeof old === "boolean") return text === "true";
  if (Array.isArray(old)) return JSON.parse(text);
  return typeof old === "number" && /^-?\d+$/.test(text.trim()) ? Number(text) : text;
}

/** @param {string} tenant @param {Schema<"Setting">} setting @param {boolean} isReset */
function askToSet(tenant, { key, value: old }, isReset, onDone) {
  const input =
    typeof old === "boolean"
      ? html`<select name="text">${[old, !old].map((value) => html`<option>${String(value)}</option>`)}</select>`
      : html`<input name="text" defaultValue=${asText(old)} autofocus />`;
  const effect = isReset ? "This restores the configured value" : "This overrides the configured value";
  ask({
    title: html`${isReset ? "Reset" : "Change"} a setting of ${asId(tenant)}`,
    body: html`
      <p>
        ${effect} on all nodes. The change survives restarts. It also applies to connected clients, as far as MQTT
        allows.
      </p>
      ${!isReset && typeof old === "number" && html`<p>Omit the unit: ${old} means ${shown({ key, value: old })}.</p>`}
      ${isReset ? html`<p><code>${key}</code></p>` : html`<${Field} label=${key}>${input}<//>`}
    `,
    verb: isReset ? "Reset" : "Save",
    isHarmless: true,
    run: async ({ text }) => {
      const value = isReset ? null : parsed(text, old);
      if (typeof value === "number" && !Number.isSafeInteger(value))
        throw new Error("this number is too large for a browser to send exactly");
      const changed = await send("patch", "/tenant", { tenant, settings: { [key]: value } });
      onDone();
      return outcome(`${isReset ? "Reset" : "Saved"} ${key}.`, changed);
    },
  });
}

/** @param {{ tenant: string, settings: Schema<"Setting">[], onDone: () => void }} _ */
function Settings({ tenant, settings, onDone }) {
  const [who, [search, setSearch]] = [useWho(), useState("")];
  const button = (row, verb) =>
    html`
      <button aria-label=${`${verb} ${row.key}`} onClick=${() => askToSet(tenant, row, verb === "Reset", onDone)}>
        ${verb}
      </button>
    `;
  /** @type {Columns<Schema<"Setting">>} */
  const columns = [
    { name: "Key", cell: (row) => html`<code>${row.key}</code>` },
    { name: "Value", cell: shown },
    {
      name: "Source",
      cell: ({ source }) =>
        source === "default"
          ? html`<span class="muted">default</span>`
          : html`<${Badge} tone="info">${SOURCES[source]}<//>`,
    },
  ];
  if (who.mayAdminister)
    columns.push({
      name: "Action",
      cell: (row) => html`${button(row, "Change")} ${row.source === "api" && button(row, "Reset")}`,
    });
  const rows = settings.filter(({ key }) => key.includes(search.trim().replaceAll(" ", "_")));
  // What somebody has set comes first.
  rows.sort((one, other) => Number(one.source === "default") - Number(other.source === "default"));
  return html`
    <${Card} title="Current settings">
      <div class="filters">
        <${Field} label="Key contains" wide>
          <input type="search" onInput=${({ target }) => setSearch(target.value)} />
        <//>
      </div>
      <${Table} label="Settings" identify="key" ...${{ columns, rows }} />
    <//>
  `;
}

function TopTalkers({ tenant }) {
  const [by, setBy] = useState("messages_received");
  const { answer, problem } = useAnswer("/clients/top", { tenant, by, limit: 10 }, { everyMs: RANKING_MS });
  const columns = [
    column("Client id", "w4", "client", clientLink),
    { name: "Current value", style: "w2 number", cell: (row) => MEASURES[by][1](row.value) },
  ];
  const choice = html`
    <select aria-label="Rank by" onChange=${({ target }) => setBy(target.value)}>
      ${Object.entries(MEASURES).map(([measure, [name]]) => html`<option value=${measure}>${name}</option>`)}
    </select>
  `;
  return html`
    <${Card} title="Busiest clients" actions=${choice}>
      <${Failure} problem=${problem} />
      <${Table} label="Ranking" style="fixed" columns=${columns} rows=${answer?.items} empty="No clients to rank." />
    <//>
  `;
}

/** @param {Schema<"Setting">[]} settings @returns {Columns<any>} */
const quotaColumns = (settings) => [
  { name: "Quota", cell: (row) => words(row.key) },
  {
    name: settings.some(({ key, value }) => key === "quota_scope" && value === "cluster")
      ? "Usage on all nodes"
      : "Highest usage on one node",
    cell: ({ key, used, value }) =>
      html`<${QuotaUse} name=${key} used=${used} limit=${value} tone=${quotaTone(used, value)} />`,
  },
];

export function Tenant({ parameters: { tenant } }) {
  const { answer, problem, reload } = useAnswer("/tenant", { tenant }, { everyMs: POLL_MS });
  if (!answer) return problem ? html`<${Failure} problem=${problem} />` : nothing();
  const { name, figures, settings, unanswered } = answer;
  const received = [count(figures.messages_received, "message"), bytes(figures.bytes_received)];
  const tiles = [
    ...tilesOf(figures, { tenant: name }),
    ["Total received", ...received, href("tail", { tenant: name })],
  ];
  const quotas = settings.filter(({ key, value }) => key.startsWith("quota.") && value !== 0);
  const columns = quotaColumns(settings);
  return html`
    <${Failure} problem=${problem} />
    <${Unanswered} of=${unanswered} />
    <${Lifecycle} details=${answer} onDone=${reload} />
    <${Tiles} tiles=${tiles} />
    <div class="columns">
      <${Card} title="Quotas">
        <${Table} label="Quota usage" columns=${columns} rows=${quotas} empty="This tenant has no quotas." />
      <//>
      <${TopTalkers} tenant=${name} />
    </div>
    <${Settings} tenant=${name} settings=${settings} onDone=${reload} />
  `;
}
