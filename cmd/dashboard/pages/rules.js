// The access rules of a tenant, its roles and its users, and the check of what they allow.

import { send } from "../api.js";
import { count } from "../format.js";
import { useAnswer, useWho } from "../hooks.js";
import { Card, Failure, Field, Text, asId } from "../parts/basics.js";
import { ask, linesLink, outcome, useSubmit } from "../parts/dialog.js";
import { List, useActions } from "../parts/list.js";
import { column } from "../parts/table.js";
import { html, useState } from "../preact.js";

/** In the order in which their rules are checked. */
const SCOPES = ["platform", "user", "role", "tenant"];

const owner = (list) => html`the ${list.scope} ${list.name && asId(list.name)}`;

function OwnerChoice() {
  const [who, [scope, setScope]] = [useWho(), useState("tenant")];
  const scopes = SCOPES.filter((one) => one !== "platform" || who.mayAdminister);
  return html`
    <${Field} label="Rules of">
      <select name="scope" value=${scope} onChange=${({ target }) => setScope(target.value)}>
        ${scopes.map((one) => html`<option>${one}</option>`)}
      </select>
    <//>
    ${
      ["user", "role"].includes(scope) &&
      html`<${Field} label=${`Name of the ${scope}`}><input name="name" autocomplete="off" required /><//>`
    }
  `;
}

/** Changes a list, or without a scope asks whose list to set. */
function askToSet({ tenant, scope, name, rules = [] }, onDone) {
  ask({
    title: scope ? html`Change the rules of ${owner({ scope, name })}` : "Add rules",
    body: html`
      <p>
        The rules apply at once, also to connected clients. If a user, its roles or the tenant have rules, whatever no
        rule allows is denied. ${!scope && "If this list exists already, it is replaced."}
      </p>
      ${!scope && html`<${OwnerChoice} />`}
      <${Field} label="Rules (one in each line)">
        <textarea
          name="text"
          rows="8"
          placeholder="allow publish devices/%u/#"
          spellcheck=${false}
          defaultValue=${rules.join("\n")}
          required
        />
      <//>
    `,
    verb: "Save",
    isHarmless: true,
    run: async ({ text, ...chosen }) => {
      const changed = await send("put", "/rules", {
        tenant,
        scope,
        name,
        ...chosen,
        rules: text.trimEnd().split("\n"),
      });
      onDone();
      return outcome([`Saved ${count(changed.count, "rule")}.`, ...changed.warnings].join(" "), changed);
    },
  });
}

function askToDelete({ tenant, scope, name }, onDone) {
  ask({
    title: html`Delete the rules of ${owner({ scope, name })}?`,
    body: html`<p>This applies at once, also to connected clients. Without any rules, clients may do anything.</p>`,
    verb: "Delete",
    run: async () =>
      outcome("Deleted the rules.", await send("delete", "/rules", { tenant, scope, name }).finally(onDone)),
  });
}

/** @type {Columns<Schema<"Rules">>} */
const COLUMNS = [
  { name: "Rules of", style: "w1", cell: (row) => row.scope, order: (row) => SCOPES.indexOf(row.scope) },
  column("Name", "w2", "name", (name) => name && asId(name)),
  { name: "Rules", style: "w5", cell: (row) => linesLink(html`The rules of ${owner(row)}`, row.rules) },
];

/** @param {Schema<"AccessDecision">} decision */
const Decision = ({ allowed, partly, decided_by, unknown }) => html`
  <p class="notice ${unknown ? "warn" : !allowed ? "bad" : partly ? "warn" : "good"}">
    ${unknown && html`<b>Unknown:</b> <${Text} text=${unknown} />. Without that:<br />`}
    <b>${!allowed ? "Denied" : partly ? "Allowed for some topics" : "Allowed"}:</b> <${Text} text=${decided_by} />
  </p>
`;

function AccessCheck({ tenant, version }) {
  const [query, setQuery] = useState(/** @type {Query | null} */ (null));
  const { answer, problem, reload } = useAnswer(query && "/access/check", { tenant, ...query }, { version });
  const { onSubmit } = useSubmit(async (fields) => {
    setQuery(Object.fromEntries(Object.entries(fields).filter(([, value]) => value)));
    reload();
  });
  return html`
    <${Card} title="Check access">
      <form class="filters" onSubmit=${onSubmit}>
        <${Field} label="User"><input name="user" placeholder="anonymous" /><//>
        <${Field} label="Client id"><input name="client_id" placeholder="the user's name" /><//>
        <${Field} label="IP address"><input name="address" placeholder="none" /><//>
        <${Field} label="Action"><select name="action"><option>publish</option><option>subscribe</option></select><//>
        <${Field} label="Topic or filter" wide><input name="topic" required /><//>
        <button class="primary">Check</button>
      </form>
      <div aria-live="polite">
        ${problem ? html`<${Failure} problem=${problem} />` : answer && html`<${Decision} ...${answer} />`}
      </div>
      <p class="muted">The check ignores <code>admin.authorization_url</code>.</p>
    <//>
  `;
}

export function Rules({ parameters: { tenant } }) {
  const [who, { version, button }] = [useWho(), useActions()];
  const actions = (row) =>
    (row.scope !== "platform" || who.mayAdminister) &&
    html`${button("Change", askToSet, row)} ${button("Delete", askToDelete, row)}`;
  const columns = who.mayManage ? [...COLUMNS, { name: "Action", style: "w2", cell: actions }] : COLUMNS;
  return html`
    <${Card} title="Rules" actions=${who.mayManage && button("Add rules", askToSet, { tenant })}>
      <p class="muted">The lists are checked in this order: ${SCOPES.join(", ")}.</p>
      <div class="roomy"><${List} path="/rules" query=${{ tenant }} noun="list" ...${{ columns, version }} /></div>
    <//>
    <${AccessCheck} ...${{ tenant, version }} />
  `;
}
