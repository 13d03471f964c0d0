// The newest events of a stream: a trace, or a tail.

import { count } from "../format.js";
import { useStream } from "../hooks.js";
import { html, useEffect, useRef, useState } from "../preact.js";
import { download } from "../text.js";
import { Badge, Failure, Unanswered, asTime } from "./basics.js";
import { Table } from "./table.js";

const EVENTS_MAX = 200;
/** Events are drawn in batches, so that a flood costs no more than a trickle. */
const DRAW_MS = 250;

/** @typedef {Schema<"StreamEvent"> & { number: number }} FeedEvent */

/** @type {import("./table.js").Column<FeedEvent>} */
export const TIME_COLUMN = { name: "Time", style: "w3 stamp", cell: ({ at }) => asTime(at, true) };

/** Give it another `key` for another stream. */
export function Feed({ name, path, query, columns, empty }) {
  const [{ events, missed, unanswered }, setShown] = useState({
    events: /** @type {FeedEvent[]} */ ([]),
    missed: 0,
    unanswered: [],
  });
  const [isPaused, setPaused] = useState(false);
  const taken = useRef({ events, missed, unanswered, number: 0, timer: 0 }).current;
  const draw = () => {
    taken.timer = 0;
    setShown({ ...taken, events: taken.events.slice(-EVENTS_MAX).reverse() });
  };
  const problem = useStream(path, query, (event) => {
    if (event.event === "started") taken.unanswered = event.unanswered ?? [];
    else if (event.event === "dropped" && event.count) taken.missed += event.count;
    else taken.events.push({ ...event, number: taken.number++ });
    if (taken.events.length >= 2 * EVENTS_MAX) taken.events = taken.events.slice(-EVENTS_MAX);
    if (!isPaused) taken.timer ||= setTimeout(draw, DRAW_MS);
  });
  useEffect(() => {
    if (!isPaused) draw();
    return () => clearTimeout(taken.timer);
  }, [isPaused]);
  const clear = () => {
    [taken.events, taken.missed] = [[], 0];
    draw();
  };
  const [tone, state] = problem
    ? ["bad", "interrupted"]
    : problem === undefined
      ? ["plain", "connecting"]
      : isPaused
        ? ["info", "paused"]
        : ["good", "live"];
  /** @param {FeedEvent} event */
  const flat = ({ message, packet, ...event }) => ({ ...event, ...packet, ...message });
  return html`
    <div class="card-head">
      <p class="muted">
        <span role="status"><${Badge} tone=${tone}>${state}<//></span> ${" "}
        ${count(events.length, "event")}, newest first
        ${missed > 0 && `; ${count(missed, "event")} skipped because the rate was too high`}
      </p>
      <div class="actions">
        <button onClick=${() => setPaused(!isPaused)}>${isPaused ? "Resume" : "Pause"}</button>
        <button onClick=${clear}>Clear</button>
        <button disabled=${!events.length} onClick=${() => download(name, events.map(flat))}>Download CSV</button>
      </div>
    </div>
    <${Failure} problem=${problem} />
    <${Unanswered} of=${unanswered} />
    <${Table}
      label=${`Events of the ${name}`}
      style="fixed feed"
      identify="number"
      ...${{ columns, empty }}
      rows=${events}
    />
  `;
}
