// The delayed messages of a tenant: read them, and cancel one or all that the filter matches.

import { send, sweep } from "../api.js";
import { count, duration } from "../format.js";
import { useWho } from "../hooks.js";
import { Search, asId, asTime } from "../parts/basics.js";
import { ask, notify } from "../parts/dialog.js";
import { List, TenantSearch, useActions } from "../parts/list.js";
import { messageLink, preview } from "../parts/message.js";
import { html } from "../preact.js";

/** @typedef {Schema<"Message"> & Omit<Schema<"Delayed">, "message">} Row */

const flattened = (items) => items.map(({ message, ...rest }) => ({ ...rest, ...message }));

/** @param {Row} row */
const topicLink = (row) =>
  messageLink("Delayed message", row, [
    ["Due at", asTime(row.due_at)],
    ["Expires after that in", row.expiry_s && duration(row.expiry_s)],
    ["Published at", asTime(row.received_at)],
    ["Published by", asId(row.client_id)],
  ]);

/** @type {Columns<Row>} */
const COLUMNS = [
  { name: "Due at", style: "w2", cell: ({ due_at }) => asTime(due_at) },
  { name: "Topic", style: "w3", cell: topicLink },
  { name: "Payload", style: "w3 minor", cell: preview },
  { name: "Published by", style: "w2 minor", cell: ({ client_id }) => asId(client_id) },
];

function askToCancel({ tenant, id, topic, due_at }, onDone) {
  ask({
    title: html`Cancel the message for ${asId(topic)}?`,
    body: html`<p>It is due at ${asTime(due_at)}, and will never be sent.</p>`,
    verb: "Cancel the message",
    run: async () => {
      await send("delete", "/delayed/message", { tenant, id }).finally(onDone);
      return "The message is cancelled.";
    },
  });
}

async function askToCancelAll({ tenant, filter }, onDone) {
  const matching = await sweep("/delayed", tenant, filter, true);
  ask({
    title: html`Cancel all messages for ${asId(filter)}?`,
    body: html`<p>This cancels ${count(matching, "delayed message")}, and cannot be undone.</p>`,
    verb: "Cancel the messages",
    run: async () => `Cancelled ${count(await sweep("/delayed", tenant, filter, false).finally(onDone), "message")}.`,
  });
}

export function Delayed({ parameters }) {
  const [{ tenant, filter }, who, { version, button }] = [parameters, useWho(), useActions()];
  const cancel = { name: "Action", style: "w1", cell: (row) => button("Cancel", askToCancel, { ...row, tenant }) };
  const report = (problem) => notify(`The request failed: ${problem.message}`);
  const cancelAll = (subject, onDone) => askToCancelAll(subject, onDone).catch(report);
  return html`
    <div class="card">
      <div class="filters">
        <${Search} label="Filter" name="filter" placeholder="all" parameters=${parameters} wide />
        <${TenantSearch} parameters=${parameters} placeholder="default" />
        ${who.mayOperate && filter && button("Cancel all that match", cancelAll, { tenant, filter })}
      </div>
      <${List}
        path="/delayed"
        query=${{ tenant, filter }}
        noun="delayed message"
        select=${flattened}
        columns=${who.mayOperate ? [...COLUMNS, cancel] : COLUMNS}
        version=${version}
      />
    </div>
  `;
}
