// The queues of workers and connectors; one queue with its partitions and dead letters.

import { send } from "../api.js";
import { bytes, count, duration, number, short } from "../format.js";
import { useAnswer, useWho } from "../hooks.js";
import { Badge, Card, Facts, Failure, Unanswered, asId, asTime, nothing, tenantLink } from "../parts/basics.js";
import { ask } from "../parts/dialog.js";
import { List, TenantSearch } from "../parts/list.js";
import { messageLink } from "../parts/message.js";
import { TENANT, Table, column } from "../parts/table.js";
import { html } from "../preact.js";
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

function askToReplay(queue, onDone) {
  ask({
    title: "Replay the dead letters?",
    body: html`<p>They move to the end of the backlog, with new ids. Those that fail again come back here.</p>`,
    verb: "Replay",
    isHarmless: true,
    run: async () =>
      `Replayed ${count((await send("post", "/queue/replay", queue).finally(onDone)).count, "message")}.`,
  });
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
  ];
  // Only the platform decides what a connector delivers.
  const mayReplay = who.mayOperate && queue.dead_letters > 0 && !(queue.connector && who.tenant);
  const replay = mayReplay && html`<button onClick=${() => askToReplay(query, reload)}>Replay</button>`;
  const [letters, version] = [{ ...query, dead: true }, queue.dead_letters > 0];
  return html`
    <${Failure} problem=${problem} />
    <${Unanswered} of=${queue.unanswered} />
    <${Failure} problem=${queue.problem && { message: queue.problem }} />
    <${Card} title="Summary"><${Facts} facts=${facts} /><//>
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
