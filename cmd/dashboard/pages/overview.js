// Is it healthy, what goes through it, who is refused, and what has changed.

import { examine } from "../findings.js";
import { byteRate, bytes, cause, count, counted, messageRate, number } from "../format.js";
import { useAnswer } from "../hooks.js";
import { Card, Tiles } from "../parts/basics.js";
import { Changes } from "../parts/changes.js";
import { Chart } from "../parts/chart.js";
import { Table, column } from "../parts/table.js";
import { html } from "../preact.js";
import { href } from "../route.js";
import { useLive } from "../status.js";

/** The ranges are a large answer, and only tell of lag here. */
const RANGES_MS = 60_000;
const REFUSALS_MS = 30_000;

function Verdict() {
  const live = useLive();
  const hasReplicas = (live.status.cluster?.nodes.length ?? 0) > 1;
  const ranges = useAnswer(hasReplicas && live.changes ? "/ranges" : null, {}, { everyMs: RANGES_MS }).answer?.ranges;
  const { findings, tone, verdict, nodes } = examine(live, ranges);
  const item = ({ level, text, link, to }) =>
    html`<li class=${level}><span>${text}</span><a href=${to}>${link}</a></li>`;
  return html`
    <section class="card verdict ${tone}" aria-label="Health">
      <h2 aria-live="polite">${verdict}${nodes && `: ${nodes}`}</h2>
      ${
        findings.length
          ? html`<ul>${findings.map(item)}</ul>`
          : html`
            <p class="muted">
              No quota is full, and no client keeps reconnecting.${hasReplicas && " Every range has a leader."}
            </p>
          `
      }
    </section>
  `;
}

const causeColumn = {
  name: "Cause",
  cell: ({ kind }) => html`<a href=${href("refusals", { kind })}>${cause(kind)}</a>`,
};

/** @param {{ counts: Record<string, Schema<"RefusalCount">> }} _ */
function ClusterRefusals({ counts }) {
  const rows = Object.entries(counts).map(([kind, count]) => ({ kind, ...count }));
  const columns = [
    causeColumn,
    column("Last minute", "number", "last_minute", counted("time")),
    column("Last hour", "number", "last_hour", counted("time")),
  ];
  rows.sort((one, other) => other.last_hour - one.last_hour);
  return html`
    <${Table} label="Causes" style="wrap" ...${{ columns, rows }} empty="No refusals in the last hour." />
  `;
}

/** Refusals are not counted for each tenant, but the last one of each client is known. */
function TenantRefusals() {
  const items = useAnswer("/refusals", { limit: 1000 }, { everyMs: REFUSALS_MS }).answer?.items;
  const counts = new Map();
  for (const { kind } of items ?? []) counts.set(kind, (counts.get(kind) ?? 0) + 1);
  const rows =
    items &&
    [...counts].map(([kind, clients]) => ({ kind, clients })).sort((one, other) => other.clients - one.clients);
  const columns = [causeColumn, column("Clients", "number", "clients", counted("client"))];
  return html`<${Table} label="Causes" style="wrap" ...${{ columns, rows }} empty="No recent refusals." />`;
}

/** The tiles that the cluster and a tenant both have. @param {Schema<"Figures">} figures */
export const tilesOf = (figures, query = {}) => [
  ["Connected", count(figures.clients, "client"), count(figures.subscriptions, "subscription"), href("clients", query)],
  ["Persistent", count(figures.sessions, "session"), `${bytes(figures.queued_bytes)} queued`, href("sessions", query)],
  ["Retained", count(figures.retained, "message"), bytes(figures.retained_bytes), href("retained", query)],
];

export function Overview() {
  const { status, curve } = useLive();
  const [{ figures, cluster }, now] = [status, curve.at(-1)];
  const rate = (name, format) => (now ? format(now[name] ?? 0) : "…");
  const traffic = (name, way) => [
    name,
    rate(`messages_${way}_per_s`, messageRate),
    rate(`bytes_${way}_per_s`, byteRate),
    href("clients", { by: `messages_${way}` }),
  ];
  const [connected, persistent, retained] = tilesOf(figures);
  // Only leaders count their sessions.
  if (cluster?.leaderless) persistent.splice(1, 2, "unknown", "some ranges have no leader");
  const tiles = [connected, traffic("Received", "received"), traffic("Sent", "sent"), persistent, retained];
  const connects = cluster && now && html`<span class="muted">${number(now.connects_per_s)} connects/s</span>`;
  const messages = [
    ["messages_received_per_s", "Received"],
    ["messages_sent_per_s", "Sent"],
  ];
  return html`
    <${Verdict} />
    <${Tiles} tiles=${tiles} />
    <div class="columns">
      <${Card} title="Messages"><${Chart} points=${curve} lines=${messages} unit=${messageRate} /><//>
      <${Card} title="Connections" actions=${connects}>
        <${Chart} points=${curve} lines=${[["clients", "Connected"]]} unit=${counted("client")} />
      <//>
      <${Card} title="Refusals by cause">
        ${cluster ? html`<${ClusterRefusals} counts=${cluster.refusals} />` : html`<${TenantRefusals} />`}
      <//>
      <${Changes} />
    </div>
  `;
}
