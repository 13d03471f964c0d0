// Follows the messages of a filter, and publishes one.

import { send } from "../api.js";
import { bytes, count } from "../format.js";
import { useWho } from "../hooks.js";
import { Card, Failure, Field, Id, Search, Time } from "../parts/basics.js";
import { ask, notify, useSubmit } from "../parts/dialog.js";
import { Feed, TIME_COLUMN } from "../parts/feed.js";
import { TenantSearch } from "../parts/list.js";
import { MessageDetails, flags, preview } from "../parts/message.js";
import { html } from "../preact.js";

/** @param {Schema<"StreamEvent">} event */
function topic({ message, at, client_id, reason, event }) {
  if (!message) return html`<span class="muted">${reason ?? event}</span>`;
  const facts = [
    ["Published by", html`<${Id} text=${client_id} />`],
    ["Time", html`<${Time} at=${at} withMs />`],
  ];
  const open = () => ask({ title: "Message", body: html`<${MessageDetails} ...${{ message, facts }} />` });
  return html`<button class="link" onClick=${open}><${Id} text=${message.topic} /></button>`;
}

/** @type {import("../parts/table.js").Column<import("../parts/feed.js").FeedEvent>[]} */
const COLUMNS = [
  TIME_COLUMN,
  { name: "Topic", style: "w3", cell: topic },
  { name: "Payload", style: "w4", cell: ({ message }) => message && preview(message) },
  { name: "Publisher", style: "w2 minor", cell: ({ client_id }) => html`<${Id} text=${client_id} />` },
  {
    name: "Delivery",
    style: "w2 minor",
    cell: ({ message }) => message && `${flags(message)}, ${bytes(message.payload_bytes)}`,
  },
];

function Publish({ tenant }) {
  const { isBusy, problem, onSubmit } = useSubmit(async ({ topic, payload, encoding, qos, retain }) => {
    const { receivers } = await send("post", "/publish", {
      tenant,
      topic,
      [encoding]: payload,
      qos: Number(qos),
      retain: Boolean(retain),
    });
    notify(typeof receivers === "number" ? `Published to ${count(receivers, "receiver")}.` : "Published.");
  });
  return html`
    <${Card} title="Publish">
      <form class="stack" onSubmit=${onSubmit}>
        <div class="filters">
          <${Field} label="Topic" wide><input name="topic" required spellcheck=${false} autocapitalize="off" /><//>
          <${Field} label="QoS"><select name="qos"><option>0</option><option>1</option><option>2</option></select><//>
          <${Field} label="Encoding">
            <select name="encoding">
              <option value="payload">text</option><option value="payload_base64">base64</option>
            </select>
          <//>
        </div>
        <${Field} label="Payload"><textarea name="payload" rows="2" spellcheck=${false} /><//>
        <${Failure} problem=${problem} />
        <div class="actions">
          <label><input type="checkbox" name="retain" /> Retain</label>
          <button class="primary" aria-disabled=${isBusy}>Publish to the tenant <${Id} text=${tenant} /></button>
        </div>
      </form>
    <//>
  `;
}

export function Tail({ parameters }) {
  const who = useWho();
  const query = { tenant: who.tenant ?? parameters.tenant ?? "default", filter: parameters.filter };
  return html`
    <${Card} title="Live tail">
      <div class="filters">
        <${Search} label="Filter" name="filter" placeholder="plant/+/temperature, or #" parameters=${parameters} wide />
        <${TenantSearch} parameters=${parameters} placeholder="default" />
      </div>
      ${
        query.filter
          ? html`
            <${Feed}
              key=${JSON.stringify(query)}
              name="tail"
              path="/streams/tail"
              query=${query}
              columns=${COLUMNS}
              empty="The next message will appear here."
            />
          `
          : html`<p class="empty">Enter a filter to see messages as they are published.</p>`
      }
    <//>
    ${who.mayOperate && html`<${Publish} tenant=${query.tenant} />`}
  `;
}
