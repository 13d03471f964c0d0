// The state of a tenant, and the questions that create, suspend, resume and delete one.

import { getAll, send } from "../api.js";
import { bytes, count, short } from "../format.js";
import { useWho } from "../hooks.js";
import { Badge, Facts, Failure, Field, Text, asId } from "../parts/basics.js";
import { ask, outcome } from "../parts/dialog.js";
import { html, useEffect, useLayoutEffect, useState } from "../preact.js";
import { href } from "../route.js";
import { visible } from "../text.js";

const REPEAT_PAUSE_MS = 500;
const TONES = { active: "good", suspended: "warn", deleting: "bad", deleted: "bad" };

export const stateBadge = ({ state = "active" }) => html`<${Badge} tone=${TONES[state]}>${state}<//>`;

function PlanChoice() {
  const [{ plans = [], problem }, setState] = useState(/** @type {{ plans?: Schema<"Plan">[], problem?: any }} */ ({}));
  useEffect(() => {
    getAll("/plans").then(
      (plans) => setState({ plans }),
      (problem) => setState({ problem }),
    );
  }, []);
  return html`
    <${Field} label="Plan">
      <select name="plan">
        <option value="">default settings</option>
        ${plans.map(({ name }) => html`<option value=${name}>${visible(name)}</option>`)}
      </select>
    <//>
    <${Failure} problem=${problem} />
  `;
}

export function askToCreate() {
  ask({
    title: "Create a tenant",
    body: html`
      <p>A tenant has its own topics, sessions and users. You cannot change its name later.</p>
      <${Field} label="Name"><input name="tenant" autocomplete="off" required /><//>
      <${PlanChoice} />
    `,
    verb: "Create",
    isHarmless: true,
    run: async ({ tenant, plan }) => {
      const changed = await send("post", "/tenants", { tenant, settings: plan ? { plan } : {} });
      location.assign(href("tenant", { tenant }));
      return outcome(`Created ${tenant}.`, changed);
    },
  });
}

/** @param {Schema<"TenantDetails">} details */
function askToSuspend({ name: tenant, figures }, onDone) {
  ask({
    title: html`Suspend ${asId(tenant)}?`,
    body: html`
      <p>
        This disconnects ${count(figures.clients, "client")}. All nodes refuse the tenant's clients and API keys until
        you resume it. Its data is kept.
      </p>
    `,
    verb: "Suspend",
    run: async () => outcome(`Suspended ${tenant}.`, await send("post", "/tenant/suspend", { tenant }).finally(onDone)),
  });
}

/** @param {Schema<"TenantDetails">} details */
function askToResume({ name: tenant }, onDone) {
  ask({
    title: html`Resume ${asId(tenant)}?`,
    body: html`<p>The tenant's clients can connect again, and its API keys work again.</p>`,
    verb: "Resume",
    isHarmless: true,
    run: async () => outcome(`Resumed ${tenant}.`, await send("post", "/tenant/resume", { tenant }).finally(onDone)),
  });
}

/** Shows what is given to `progress.show`, which exists only while the dialog is open. */
function Progress({ progress }) {
  const [text, setText] = useState("");
  useLayoutEffect(() => {
    progress.show = setText;
    return () => void (progress.show = null);
  }, []);
  return text && html`<p class="notice info" role="status"><${Text} text=${text} /></p>`;
}

/** @param {string} tenant @param {{ show?: ((text: string) => void) | null }} progress */
async function deleteTenant(tenant, progress) {
  const goesOn = "The deletion continues even if you close this dialog.";
  progress.show?.(goesOn);
  // A request that nobody watches could delete the next owner of the name.
  while (progress.show) {
    const { done, waiting_for, unanswered } = await send("delete", "/tenant", { tenant });
    if (done) {
      if (progress.show !== null) location.assign(href("tenants"));
      return outcome(`Deleted ${tenant}.`, { unanswered });
    }
    progress.show?.(waiting_for ? `${goesOn} It is waiting: ${short(waiting_for)}` : goesOn);
    await new Promise((resolve) => setTimeout(resolve, REPEAT_PAUSE_MS));
  }
  return `${tenant} is still being deleted.`;
}

/** @param {Schema<"TenantDetails">} details */
function askToDelete({ name: tenant, figures, users = 0 }, onDone) {
  const progress = {};
  ask({
    title: html`Delete ${asId(tenant)}?`,
    body: html`
      <p>This disconnects ${count(figures.clients, "client")}, and cannot be undone. It deletes on all nodes:</p>
      <ul>
        <li>${count(figures.sessions, "session")} with ${bytes(figures.queued_bytes)} queued</li>
        <li>${count(figures.retained, "retained message")}</li>
        <li>${count(users, "user")}, and all rules, API keys, bans and settings that were set through the API</li>
        <li>the usage, so download it first if you need it for a bill</li>
      </ul>
      <${Field} label="Type the tenant's name to confirm"><input name="typed" autocomplete="off" required /><//>
      <${Progress} progress=${progress} />
    `,
    verb: "Delete the tenant",
    run: async ({ typed }) => {
      // A hidden character can be typed as the page shows it.
      if (typed !== tenant && typed !== visible(tenant)) throw new Error("this is not the name of the tenant");
      return deleteTenant(tenant, progress).finally(onDone);
    },
  });
}

/** @param {{ details: Schema<"TenantDetails">, onDone: () => void }} _ */
export function Lifecycle({ details, onDone }) {
  const { name: tenant, state, plan, users = 0 } = details;
  const button = (verb, question) => html`<button onClick=${() => question(details, onDone)}>${verb}</button>`;
  const facts = [
    ["State", stateBadge(details)],
    ["Plan", asId(plan)],
    ["Users", html`<a href=${href("users", { tenant })}>${count(users, "user")}</a>`],
  ];
  const actions = html`
    <div class="actions">
      ${state === "active" && button("Suspend", askToSuspend)}
      ${state === "suspended" && button("Resume", askToResume)}
      ${button(state === "deleting" ? "Continue the deletion" : "Delete", askToDelete)}
    </div>
  `;
  return html`
    <section class="card summary" aria-label="State">
      <${Facts} facts=${facts} />${useWho().mayAdminister && actions}
    </section>
  `;
}
