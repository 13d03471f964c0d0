// The ranges with their replicas; move a leader.

import { send } from "../api.js";
import { BEHIND } from "../findings.js";
import { bytes, count, number, short } from "../format.js";
import { useAnswer, useWho } from "../hooks.js";
import { Badge, Choice, Failure, Field, Unanswered } from "../parts/basics.js";
import { ask } from "../parts/dialog.js";
import { LongTable, column, sorted } from "../parts/table.js";
import { html, useState } from "../preact.js";
import { useLive } from "../status.js";

/** The answer is large. A change that the status tells of reads it at once. */
const POLL_MS = 20_000;

/** @typedef {Schema<"RangePage">} Range */

/** @param {Range} range */
const successors = ({ leader, replicas }) =>
  leader ? replicas.filter(({ role }) => role === "voter").map(({ node }) => node) : [];

/** @param {Range} range */
function askToMove(range, onDone) {
  ask({
    title: `Move the leader of ${range.range}?`,
    body: html`
      <p>
        This range holds ${count(range.sessions ?? 0, "session")}. While the leader changes, messages for these sessions
        wait for one election. No message is lost. Your choice applies until a node joins or leaves.
      </p>
      <${Field} label="New leader">
        <select name="node">
          ${successors(range).map((node) => html`<option value=${node}>${short(node)}</option>`)}
        </select>
      <//>
    `,
    verb: "Move the leader",
    isHarmless: true,
    run: async ({ node }) => {
      const { detail } = await send("post", "/ranges/lead", { range: range.range, node });
      onDone();
      return short(detail);
    },
  });
}

/** @param {Range} range */
function replicas({ voters, outgoing, learners, replicas }) {
  return [...new Set([...voters, ...outgoing, ...learners])].sort().map((node) => {
    const replica = replicas.find((one) => one.node === node);
    const behind = replica?.behind ?? 0;
    const [tone, note] = !replica
      ? ["bad", "no response"]
      : behind > BEHIND
        ? ["warn", `${number(behind)} entries behind`]
        : ["plain", replica.role === "learner" ? "learner" : ""];
    return html`<${Badge} tone=${tone}>${short(node)}${note && ` ${note}`}<//> ${" "}`;
  });
}

/** @type {Columns<Range>} */
const COLUMNS = [
  column("Range", "w1", "range"),
  {
    name: "Health",
    style: "w3",
    cell: ({ health, leader }) =>
      html`
        <span title=${short(health)}>
          <${Badge} tone=${health === "well" ? "good" : leader ? "warn" : "bad"}>${short(health)}<//>
        </span>
      `,
    order: (row) => row.health,
  },
  column("Leader", "w1 minor", "leader", (node) => short(node ?? "none")),
  { name: "Replicas", style: "w4 minor", cell: replicas },
  {
    name: "Holds",
    style: "w2 number minor",
    cell: ({ sessions }) => typeof sessions === "number" && count(sessions, "session"),
    order: (row) => row.sessions ?? 0,
  },
  {
    name: "Messages",
    style: "w1 number minor",
    cell: (row) => typeof row.bytes === "number" && bytes(row.bytes),
    order: (row) => row.bytes ?? 0,
  },
];

export function Ranges({ parameters }) {
  const [who, [order, setOrder]] = [useWho(), useState(null)];
  const { answer, problem, reload } = useAnswer(
    "/ranges",
    {},
    { everyMs: POLL_MS, version: useLive().status.changed_at },
  );
  const isWanted = ({ kind, health }) =>
    kind === (parameters.kind ?? "inbox") && (!parameters.only || health !== "well");
  const move = (row) =>
    successors(row).length > 0 &&
    html`<button aria-label=${`Move the leader of ${row.range}`} onClick=${() => askToMove(row, reload)}>Move</button>`;
  const columns = who.mayAdminister ? [...COLUMNS, { name: "Action", style: "w1", cell: move }] : COLUMNS;
  const rows = sorted(answer?.ranges.filter(isWanted) ?? [], columns, order);
  return html`
    <div class="card">
      <div class="filters">
        <${Choice} label="Ranges of" name="kind" parameters=${parameters} options=${[
          ["", "persistent sessions"],
          ["retain", "retained messages"],
        ]} />
        <${Choice} label="Show" name="only" parameters=${parameters} options=${[
          ["", "all"],
          ["unwell", "only ranges with problems"],
        ]} />
      </div>
      <${Failure} problem=${problem} />
      <${Unanswered} of=${answer?.silent.map((node) => ({ node, reason: `${node} does not respond` }))} />
      <p class="muted" role="status">${answer ? count(rows.length, "range") : "Loading…"}</p>
      <${LongTable} label="Ranges" ...${{ columns, rows, order }} onOrder=${setOrder} />
    </div>
  `;
}
