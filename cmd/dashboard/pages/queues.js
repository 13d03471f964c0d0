// The queues of workers and connectors; one queue with its partitions, dead letters and kept messages.

import { send } from "../api.js";
import { bytes, count, duration, number, short } from "../format.js";
import { useAnswer, useWho } from "../hooks.js";
import { Badge, Card, Facts, Failure, Field, Unanswered, asId, asTime, nothing, tenantLink } from "../parts/basics.js";
import { ask } from "../parts/dialog.js";
import { List, TenantSearch } from "../parts/list.js";
import { messageLink } from "../parts/message.js";
import { TENANT, Table, column } from "../parts/table.js";
import { html, useState } from "../preact.js";
import { href } from "../route.js";

const POLL_MS = 3_000;
const TONES = { running: "good", retrying: "warn", held: "bad", unavailable: "bad" };

const badge = (state) => html`<${Badge} tone=${TONES[state] ?? "plain"}>${state}<//>`;
const STATE = column("State", "w2", "state", badge);
const BACKLOG = column("Backlog", "w1 number minor", "messages", number);
const DEAD = column("Dead letters", "w1 number minor", "dead_letters", number);

/** @type {Columns<Schema<"Queue">>} */
const FIGURES = [
  BACKLOG,
  column("Full", "w1 number minor", "full_percent", (percent) => `${percent} %`),
  column("Lag", "w1 number", "lag_ms", (ms) => duration(ms / 1000)),
  DEAD,
  {
    name: "Read by",
    style: "w1 minor",
    cell: (row) => row.connector ?? count(row.workers, "worker"),
  },
];

/** @type {Columns<Schema<"Queue">>} */
const QUEUES = [
  {
    ...column("Queue", "w2", "name"),
    cell: ({ tenant, name }) => html`<a href=${href("queue", { tenant, name })}>${asId(name)}</a>`,
  },
  TENANT,
  STATE,
  ...FIGURES,
  column("Problem", "w4 minor", "problem", asId),
];

/** @type {Columns<Schema<"QueuePartition">>} */
const PARTITIONS = [
  column("Partition", "", "index"),
  STATE,
  column("Leader", "minor", "node", short),
  column("Reader", "minor", "reader", (node) => short(node ?? "none")),
  BACKLOG,
  column("Size", "number", "bytes", bytes),
  column("Oldest message", "minor", "oldest_at", asTime),
  DEAD,
];

/** @type {Columns<Schema<"QueueEntry">>} */
const LETTERS = [
  {
    name: "Topic",
    style: "w3",
    cell: (row) => messageLink("Dead letter", row.message, [["Reason", asId(row.reason)]]),
  },
  column("Reason", "w5", "reason", asId),
  column("Received", "w3 minor", "received_at", asTime),
];

export const Queues = ({ parameters }) => html`
  <div class="card">
    <div class="filters"><${TenantSearch} parameters=${parameters} /></div>
    <${List} path="/queues" query=${{ tenant: parameters.tenant }} noun="queue" columns=${QUEUES} />
  </div>
`;

const overwriting = () => html`
  <label><input type="checkbox" name="overwrite" /> Allow old messages to replace newer rows of an upsert</label>
`;

function askToReplay(queue, mayOverwrite, onDone) {
  ask({
    title: "Replay the dead letters?",
    body: html`
      <p>They move to the end of the backlog, with new ids. Those that fail again come back here.</p>
      ${mayOverwrite && overwriting()}
    `,
    verb: "Replay",
    isHarmless: true,
    run: async ({ overwrite }) => {
      const request = { ...queue, overwrite_newer: Boolean(overwrite) };
      return `Replayed ${count((await send("post", "/queue/replay", request).finally(onDone)).count, "message")}.`;
    },
  });
}

const PERIODS = [
  [3_600, "the last hour"],
  [86_400, "the last 24 hours"],
  [604_800, "the last 7 days"],
  [0, "the time since …"],
];

function Period() {
  const [isCustom, setCustom] = useState(false);
  return html`
    <${Field} label="Messages received in">
      <select name="seconds" onChange=${({ target }) => setCustom(target.value === "0")}>
        ${PERIODS.map(([value, name]) => html`<option value=${value}>${name}</option>`)}
      </select>
    <//>
    ${isCustom && html`<${Field} label="Since (local time)"><input name="time" type="datetime-local" required /><//>`}
  `;
}

function askToReplayKept(queue, onDone) {
  const now = Date.now();
  ask({
    title: "Send kept messages again?",
    body: html`
      <p>They get new ids, so their receiver handles them a second time. Newer messages wait behind them.</p>
      <${Period} />
      <${Field} label="Copy to another queue or connector (optional)"><input name="into" autocomplete="off" /><//>
      ${overwriting()}
    `,
    verb: "Send again",
    run: async ({ seconds, time, into, overwrite }) => {
      const since = new Date(time ?? now - seconds * 1000).toISOString();
      // After a failure, the same answers continue the same replay.
      const id = `${now} ${since}`;
      const request = { ...queue, since, into: into || null, id, overwrite_newer: Boolean(overwrite) };
      for (;;) {
        const progress = await send("post", "/queue/replay/kept", request).finally(onDone);
        if (progress.done) return `Replayed ${count(progress.count, "message")}.`;
      }
    },
  });
}

/** @param {{ queue: Schema<"Queue">, onReplay: false | (() => void) }} _ */
function Kept({ queue: { kept = 0, kept_bytes = 0, config }, onReplay }) {
  const facts = [
    ["Messages", number(kept)],
    ["Size", bytes(kept_bytes)],
    ["Kept for", duration(config?.keep_s ?? 0)],
  ];
  const replay = onReplay && html`<button onClick=${onReplay}>Send again</button>`;
  return html`<${Card} title="Kept for a replay" actions=${replay}><${Facts} facts=${facts} /><//>`;
}

export function Queue({ parameters: { tenant, name } }) {
  const [who, query] = [useWho(), { tenant, name }];
  const { answer: queue, problem, reload } = useAnswer("/queue", query, { everyMs: POLL_MS });
  if (!queue) return problem ? html`<${Failure} problem=${problem} />` : nothing();
  const facts = [
    ["State", badge(queue.state)],
    ["Tenant", tenantLink(queue.tenant)],
    ["Filters", asId(queue.config?.filters.join(", "))],
    ...FIGURES.map(({ name, cell }) => [name, cell(queue)]),
    ["Refused or dropped", count(queue.refused + queue.dropped, "message")],
    ["Expired or left out", count((queue.expired ?? 0) + (queue.left_out ?? 0), "message")],
    ["Sample", queue.sample && asId(`${queue.sample.topic} ${queue.sample.payload}`)],
  ];
  // Only the platform decides what a connector delivers.
  const mayReplay = who.mayOperate && !(queue.connector && who.tenant);
  const keeps = Boolean(queue.config?.keep_s || queue.kept);
  const onReplay = () => askToReplay(query, queue.connector === "postgres", reload);
  const replay = mayReplay && queue.dead_letters > 0 && html`<button onClick=${onReplay}>Replay</button>`;
  const [letters, version] = [{ ...query, dead: true }, queue.dead_letters > 0];
  return html`
    <${Failure} problem=${problem} />
    <${Unanswered} of=${queue.unanswered} />
    <${Failure} problem=${queue.problem && { message: queue.problem }} />
    ${queue.notice && html`<p class="notice warn">${asId(queue.notice)}</p>`}
    <${Card} title="Summary"><${Facts} facts=${facts} /><//>
    ${keeps && html`<${Kept} queue=${queue} onReplay=${mayReplay && (() => askToReplayKept(query, reload))} />`}
    <${Card} title="Partitions"><${Table} label="All partitions" columns=${PARTITIONS} rows=${queue.partitions} /><//>
    ${
      who.mayOperate &&
      html`
        <${Card} title="Dead letters" actions=${replay}>
          <${List} path="/queue/messages" query=${letters} noun="dead letter" columns=${LETTERS} version=${version} />
        <//>
      `
    }
  `;
}
