// The users of a tenant, and the questions that add, import, change and delete them.

import { send } from "../api.js";
import { count } from "../format.js";
import { useWho } from "../hooks.js";
import { Badge, Field, Search, Text, asId, asTime } from "../parts/basics.js";
import { ask, outcome } from "../parts/dialog.js";
import { List, useActions } from "../parts/list.js";
import { column } from "../parts/table.js";
import { html } from "../preact.js";
import { download } from "../text.js";

const KEEP_OLD = [
  ["", "no longer"],
  [3600, "for 1 hour"],
  [86_400, "for 1 day"],
  [604_800, "for 7 days"],
  [2_592_000, "for 30 days"],
];

const passwordField = () => html`
  <${Field} label="Password (leave it empty to generate a secret)">
    <input name="password" type="password" autocomplete="new-password" />
  <//>
`;

const rolesField = (/** @type {string[]} */ roles) => html`
  <${Field} label="Roles (separated by spaces)"><input name="roles" defaultValue=${roles.join(" ")} /><//>
`;
const rolesOf = (/** @type {string} */ text) => text.split(/[\s,;|]+/).filter(Boolean);

/** @param {Schema<"UserChanged">} changed */
function showLogin({ login, secret, notice }) {
  if (!secret && !notice) return;
  ask({
    title: html`The login of ${asId(login)}`,
    body: html`
      ${secret && html`<p><b>Save this secret. It will not be shown again.</b></p>`}
      <dl class="stack">
        <div><dt>MQTT user name</dt><dd>${asId(login)}</dd></div>
        ${secret && html`<div><dt>MQTT password</dt><dd><code class="secret">${secret}</code></dd></div>`}
      </dl>
      ${notice && html`<p class="notice warn">It cannot log in yet, because <${Text} text=${notice} />.</p>`}
    `,
  });
}

function askToAdd(tenant, onDone) {
  ask({
    title: "Add a user",
    body: html`
      <p>For a device, generate a secret: the broker checks it much faster than a password.</p>
      <${Field} label="Name (without the tenant)"><input name="user" autocomplete="off" required /><//>
      ${passwordField()}${rolesField([])}
    `,
    verb: "Add",
    isHarmless: true,
    run: async ({ user, password, roles }) => {
      const changed = await send("post", "/users", { tenant, user, password: password || null, roles: rolesOf(roles) });
      onDone();
      showLogin(changed);
      return outcome(`Added ${changed.login}.`, changed);
    },
  });
}

/** A browser silently replaces bytes that it cannot decode, which would change names and passwords. */
async function textOf(/** @type {File} */ file) {
  const content = new Uint8Array(await file.arrayBuffer());
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[content.subarray(0, 2).join()];
  const text = new TextDecoder(encoding).decode(content);
  if (!text.includes("\ufffd")) return text;
  const line = text.slice(0, text.indexOf("\ufffd")).split(/\r\n?|\n/).length;
  throw new Error(`line ${line}: a character cannot be read: save the file as UTF-8`);
}

/** @param {Schema<"GeneratedSecret">[]} secrets */
function showSecrets(secrets) {
  ask({
    title: `Generated ${count(secrets.length, "secret")}`,
    body: html`
      <p><b>Download the secrets now. They will not be available again.</b></p>
      <button type="button" class="primary" onClick=${() => download("secrets", secrets)}>Download the secrets</button>
    `,
  });
}

function askToImport(tenant, onDone) {
  ask({
    title: "Import users",
    body: html`
      <p>
        The file needs a header with the column <code>user</code>. The columns <code>password</code>,${" "}
        <code>password_hash</code>, <code>roles</code> and <code>disabled</code> are optional. Users that exist are
        changed. If a line is wrong, nothing is imported.
      </p>
      <${Field} label="CSV file"><input name="file" type="file" accept=".csv,.tsv,.txt,.json" required /><//>
      <label><input name="generate" type="checkbox" /> Generate secrets for new users without a password</label>
    `,
    verb: "Import",
    isHarmless: true,
    run: async ({ file, generate }) => {
      const csv = await textOf(file);
      const imported = await send("post", "/users/import", { tenant, csv, generate_secrets: Boolean(generate) });
      onDone();
      if (imported.secrets.length) showSecrets(imported.secrets);
      return outcome(
        `Added ${count(imported.added, "user")}, and changed ${count(imported.changed, "user")}.`,
        imported,
      );
    },
  });
}

/** @param {Schema<"User">} row @param {object} fields @param {string} done what has happened */
async function change({ tenant, user }, fields, done, onDone) {
  const changed = await send("patch", "/user", { tenant, user, ...fields });
  onDone();
  if (changed.secret) showLogin(changed);
  return outcome(`${done} ${user}.`, changed);
}

/** @param {Schema<"User">} row */
function askForSecret(row, onDone) {
  ask({
    title: html`Replace the secret of ${asId(row.user)}?`,
    body: html`
      <p>If the old secret no longer works, the user's clients are disconnected.</p>
      ${passwordField()}
      <${Field} label="The old secret works">
        <select name="seconds">
          ${KEEP_OLD.map(([value, name]) => html`<option value=${value}>${name}</option>`)}
        </select>
      <//>
    `,
    verb: "Replace",
    run: ({ password, seconds }) => {
      const fields = { password: password || null, generate_secret: !password, keep_old_s: Number(seconds) || null };
      return change(row, fields, "Replaced the secret of", onDone);
    },
  });
}

/** @param {Schema<"User">} row */
function askForRoles(row, onDone) {
  ask({
    title: html`Change the roles of ${asId(row.user)}`,
    body: html`<p>The rules of these roles apply to the user, also while it is connected.</p>${rolesField(row.roles)}`,
    verb: "Save",
    isHarmless: true,
    run: ({ roles }) => change(row, { roles: rolesOf(roles) }, "Saved the roles of", onDone),
  });
}

/** @param {Schema<"User">} row */
function askToSwitch(row, onDone) {
  const [verb, effect] = row.disabled
    ? ["Enable", "Its clients can connect again immediately."]
    : ["Disable", "Its clients are disconnected, and are refused until you enable it. Its sessions are kept."];
  ask({
    title: html`${verb} ${asId(row.user)}?`,
    body: html`<p>${effect}</p>`,
    verb,
    isHarmless: row.disabled,
    run: () => change(row, { disabled: !row.disabled }, `${verb}d`, onDone),
  });
}

/** @param {Schema<"User">} row */
function askToDelete({ tenant, user }, onDone) {
  ask({
    title: html`Delete ${asId(user)}?`,
    body: html`
      <p>This deletes the user with its rules and its sessions, and disconnects its clients.</p>
    `,
    verb: "Delete",
    run: async () => outcome(`Deleted ${user}.`, await send("delete", "/user", { tenant, user }).finally(onDone)),
  });
}

const stateOf = ({ locked, disabled }) => (locked ? "locked" : disabled ? "disabled" : "enabled");

/** @type {Columns<Schema<"User">>} */
const COLUMNS = [
  column("User", "w3", "user", asId),
  {
    name: "State",
    style: "w1",
    cell: (row) => html`<${Badge} tone=${row.disabled ? "warn" : "good"}>${stateOf(row)}<//>`,
    order: stateOf,
  },
  { name: "Roles", style: "w2 minor", cell: (row) => asId(row.roles.join(" ")) },
  { name: "Login with", style: "w1 minor", cell: (row) => (row.generated ? "secret" : "password") },
  column("Old secret works until", "w3 minor", "old_password_until", asTime),
];

export function Users({ parameters }) {
  const [{ tenant, prefix }, who, { version, button }] = [parameters, useWho(), useActions()];
  const actions = (row) => html`
    ${button("New secret", askForSecret, row)} ${button("Roles", askForRoles, row)}${" "}
    ${
      !(row.locked && who.tenant) &&
      html`${button(row.disabled ? "Enable" : "Disable", askToSwitch, row)} ${button("Delete", askToDelete, row)}`
    }
  `;
  const columns = who.mayManage ? [...COLUMNS, { name: "Action", style: "w4", cell: actions }] : COLUMNS;
  return html`
    <div class="card ${who.mayManage ? "roomy" : ""}">
      <div class="filters">
        <${Search} label="Name begins with" name="prefix" parameters=${parameters} wide />
        ${who.mayManage && [button("Add a user", askToAdd, tenant), button("Import users", askToImport, tenant)]}
      </div>
      <p class="muted">
        Clients log in as <code>TENANT/USER</code>. A locked user was disabled with a key for the whole cluster, and
        only such a key can enable or delete it.
      </p>
      <${List} path="/users" query=${{ tenant, prefix }} noun="user" ...${{ columns, version }} />
    </div>
  `;
}
