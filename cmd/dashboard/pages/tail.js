// Follows the messages of a filter, and publishes one.

import { send } from "../api.js";
import { bytes, count } from "../format.js";
import { useWho } from "../hooks.js";
import { Card, Failure, Field, Search, asId, asTime, nothing } from "../parts/basics.js";
import { notify, useSubmit } from "../parts/dialog.js";
import { Feed, TIME_COLUMN } from "../parts/feed.js";
import { TenantSearch } from "../parts/list.js";
import { flags, messageLink, preview } from "../parts/message.js";
import { html } from "../preact.js";

/** @param {Schema<"StreamEvent">} event */
function topic({ message, at, client_id, reason, event }) {
  if (!message) return html`<span class="muted">${reason ?? event}</span>`;
  return messageLink("Message", message, [
    ["Published by", asId(client_id)],
    ["Time", asTime(at, true)],
  ]);
}

/** @type {Columns<import("../parts/feed.js").FeedEvent>} */
const COLUMNS = [
  TIME_COLUMN,
  { name: "Topic", style: "w3", cell: topic },
  { name: "Payload", style: "w4", cell: ({ message }) => message && preview(message) },
  { name: "Publisher", style: "w2 minor", cell: ({ client_id }) => asId(client_id) },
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
          <button class="primary" aria-disabled=${isBusy}>Publish to the tenant ${asId(tenant)}</button>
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
          : nothing("Enter a filter to see messages as they are published.")
      }
    <//>
    ${who.mayOperate && html`<${Publish} tenant=${query.tenant} />`}
  `;
}
