// The form on a client's page that publishes a command and shows the reply.

import { send } from "../api.js";
import { useAnswer } from "../hooks.js";
import { Card, Failure, Field } from "../parts/basics.js";
import { useSubmit } from "../parts/dialog.js";
import { MessageDetails } from "../parts/message.js";
import { html, useState } from "../preact.js";
import { visible } from "../text.js";

const HINT = "${id} stands for the id of the request.";
const PLAIN = { spellcheck: false, autocapitalize: "off", autocomplete: "off" };

/** @param {{ name: { tenant: string, client_id: string, user?: string } }} _ */
export function RequestCard({ name }) {
  const [replied, setReplied] = useState(/** @type {Schema<"Replied"> | null} */ (null));
  const subscriptions = useAnswer("/subscriptions", { ...name, limit: 20 }).answer?.items ?? [];
  const { isBusy, problem, onSubmit } = useSubmit(async ({ topic, payload, reply_topic, id_field, timeout_s }) => {
    setReplied(null);
    const awaited = { reply_topic: reply_topic || null, id_field: id_field || null, timeout_s: Number(timeout_s) };
    setReplied(await send("post", "/request", { tenant: name.tenant, topic, payload, ...awaited }));
  });
  const input = (label, field, more = {}) =>
    html`<${Field} label=${label} wide=${field === "topic"}><input name=${field} ...${{ ...PLAIN, ...more }} /><//>`;
  return html`
    <${Card} title="Request">
      <form class="stack" onSubmit=${onSubmit}>
        <div class="filters">
          ${input("Command topic", "topic", { required: true, list: "subscribed" })}
          ${input("Reply topic", "reply_topic", { placeholder: "replies/${id}" })}
          ${input("JSON field with the id", "id_field", { placeholder: "none" })}
          ${input("Seconds to wait", "timeout_s", { type: "number", min: 1, max: 60, defaultValue: 10, required: true })}
        </div>
        <datalist id="subscribed">
          ${subscriptions.map(({ filter }) => visible(filter) === filter && html`<option value=${filter} />`)}
        </datalist>
        <${Field} label="Command" wide><textarea name="payload" rows="2" ...${PLAIN} /><//>
        <div class="actions">
          <button class="primary" aria-disabled=${isBusy}>Send the request</button>
          <span class="muted" role="status">
            ${isBusy ? "Waiting for the reply…" : replied ? `Reply after ${replied.elapsed_ms} ms.` : HINT}
          </span>
        </div>
        <${Failure} problem=${problem} />
      </form>
      ${replied && html`<${MessageDetails} message=${replied.reply} />`}
    <//>
  `;
}
