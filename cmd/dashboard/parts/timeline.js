// The states of all nodes over the last hour, one lane for each.

import { describeState } from "../findings.js";
import { count, short, times } from "../format.js";
import { html } from "../preact.js";
import { useLive } from "../status.js";
import { asTime } from "./basics.js";

const HOUR_MS = 3_600_000;

export function Timeline() {
  const { status, changes = [] } = useLive();
  const events = changes.map(({ at, what }) => ({ ms: Date.parse(at), what })).reverse();
  const end = Math.max(Date.parse(status.at), events.at(-1)?.ms ?? 0);
  const begin = Math.min(end - 10_000, Math.max(end - HOUR_MS, events[0]?.ms ?? end));
  const at = (ms) => `${(100 * (Math.max(ms, begin) - begin)) / (end - begin)}%`;
  const told = (text, ms) => `${text} ${times(ms).local} (${times(ms).utc})`;
  const lane = ({ id }) => {
    const states = events.flatMap(({ ms, what }) =>
      what.kind === "node" && what.node === id ? [{ ms, state: what.to }] : [],
    );
    const spans = states.map(({ ms, state }, index) => {
      const [[word, tone], until] = [describeState(state), states[index + 1]?.ms ?? end];
      const style = { left: `min(${at(ms)}, 100% - 6px)`, right: `calc(100% - ${at(until)})` };
      return (
        until >= begin &&
        html`<span class="span ${tone}" role="img" title=${told(`${word} from`, ms)} style=${style}>${word}</span>`
      );
    });
    const moves = events.map(({ ms, what }) => {
      if (what.kind !== "leads" || what.node !== id || ms < begin) return null;
      return html`
        <span
          class="move"
          role="img"
          title=${told(`became the leader of ${count(what.ranges, "range")} at`, ms)}
          style=${{ left: at(ms) }}
        />
      `;
    });
    return html`<li><b>${short(id)}</b><div class="lane">${spans}${moves}</div></li>`;
  };
  return html`
    <ul class="timeline">${status.cluster?.nodes.map(lane)}</ul>
    <p class="scale muted">
      ${asTime(begin)}<span class="minor">◆ became the leader of ranges</span>${asTime(end)}
    </p>
  `;
}
