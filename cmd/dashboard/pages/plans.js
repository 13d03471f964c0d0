// Plans: settings and quotas that many tenants share.

import { getAll, send } from "../api.js";
import { count, counted } from "../format.js";
import { useWho } from "../hooks.js";
import { Field, asId } from "../parts/basics.js";
import { ask, linesLink, outcome } from "../parts/dialog.js";
import { List, useActions } from "../parts/list.js";
import { column } from "../parts/table.js";
import { html } from "../preact.js";

const linesOf = (settings) => Object.entries(settings).map(([key, value]) => `${key} = ${JSON.stringify(value)}`);

/** The broker judges the value. What is not JSON goes as it was typed. */
function valueOf(text) {
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}

/** What turns the settings `old` into those of a text. Only changes are sent, because a browser rounds huge numbers. */
function changesOf(old, /** @type {string} */ text) {
  const settings = new Map();
  for (const [index, line] of text.split("\n").entries()) {
    if (!line.trim()) continue;
    const fail = (problem) => new Error(`line ${index + 1}: ${problem}`);
    const [, key, typed] = /^([^\s=]+)\s*=\s*(.+)$/.exec(line.trim()) ?? [];
    if (!key) throw fail("write KEY = VALUE");
    if (settings.has(key)) throw fail(`${key} is set twice`);
    const value = valueOf(typed);
    if (value > Number.MAX_SAFE_INTEGER && value !== old[key])
      throw fail("this number is too large for a browser to send exactly");
    settings.set(key, value);
  }
  if (!settings.size) throw new Error("a plan needs at least one setting");
  const removed = Object.keys(old).filter((key) => !settings.has(key));
  return [...removed.map((key) => [key, null]), ...[...settings].filter(([key, value]) => value !== old[key])];
}

/** Changes a plan, or without a name adds one. */
function askToSet({ name, settings = {}, tenants = 0 }, onDone) {
  ask({
    title: name ? html`Change the plan ${asId(name)}` : "Add a plan",
    body: html`
      <p>
        ${name && `The change applies at once to ${count(tenants, "tenant")}. `}A plan has the same keys as the
        settings of a tenant. A tenant's own settings override its plan.
      </p>
      ${!name && html`<${Field} label="Name"><input name="plan" autocomplete="off" required /><//>`}
      <${Field} label="Settings (one in each line)">
        <textarea
          name="text"
          rows="8"
          placeholder="quota.total_connections = 100"
          spellcheck=${false}
          defaultValue=${linesOf(settings).join("\n")}
          required
        />
      <//>
    `,
    verb: "Save",
    isHarmless: true,
    run: async ({ plan = name, text }) => {
      const changes = changesOf(settings, text);
      if (!changes.length) return "Nothing has changed.";
      // The API would change the plan that exists, for all of its tenants.
      if (!name && (await getAll("/plans")).some((other) => other.name === plan))
        throw new Error("a plan with this name exists already");
      const changed = await send("patch", "/plan", { plan, settings: Object.fromEntries(changes) });
      onDone();
      return outcome(`Saved the plan ${plan}.`, changed);
    },
  });
}

/** @param {Schema<"Plan">} plan */
function askToDelete({ name: plan }, onDone) {
  ask({
    title: html`Delete the plan ${asId(plan)}?`,
    body: html`<p>This cannot be undone. It fails if a tenant still has the plan.</p>`,
    verb: "Delete",
    run: async () => outcome(`Deleted the plan ${plan}.`, await send("delete", "/plan", { plan }).finally(onDone)),
  });
}

/** @param {Schema<"Plan">} plan */
const settingsOf = ({ name, settings }) => linesLink(html`The plan ${asId(name)}`, linesOf(settings));

/** @type {Columns<Schema<"Plan">>} */
const COLUMNS = [
  column("Plan", "w2", "name", asId),
  column("Used by", "w1", "tenants", counted("tenant")),
  { name: "Settings", style: "w5", cell: settingsOf },
];

export function Plans() {
  const [who, { version, button }] = [useWho(), useActions()];
  const actions = (row) => html`${button("Change", askToSet, row)} ${button("Delete", askToDelete, row)}`;
  const columns = who.mayAdminister ? [...COLUMNS, { name: "Action", style: "w2", cell: actions }] : COLUMNS;
  return html`
    <div class="card roomy">
      <div class="card-head">
        <p class="muted">To give a tenant a plan, change its setting <code>plan</code>.</p>
        ${who.mayAdminister && button("Add a plan", askToSet, {})}
      </div>
      <${List} path="/plans" query=${{}} noun="plan" ...${{ columns, version }} />
    </div>
  `;
}
