// One client: its connection, session, subscriptions and queue, its traffic and its packets.

import { send } from "../api.js";
import { byteRate, bytes, cause, count, duration, keepsReconnecting, messageRate, short, words } from "../format.js";
import { useAnswer, useWho } from "../hooks.js";
import { Badge, Card, Facts, Failure, Field, Unanswered, asId, asTime, nothing, tenantLink } from "../parts/basics.js";
import { Chart } from "../parts/chart.js";
import { ask, outcome } from "../parts/dialog.js";
import { Feed, TIME_COLUMN } from "../parts/feed.js";
import { List } from "../parts/list.js";
import { flags, messageLink, preview } from "../parts/message.js";
import { html, useEffect, useRef, useState } from "../preact.js";
import { extended, ratesBetween, useLive } from "../status.js";
import { askToBan } from "./bans.js";
import { RequestCard } from "./request.js";
import { SUBSCRIPTION_COLUMNS } from "./topics.js";

const POLL_MS = 3_000;

const id = (text) => text && asId(text);

/** @param {Schema<"StreamEvent">} event */
function details({ packet, message, reason, decided_by, topic, address }) {
  if (message) {
    const delivery = `${flags(message)}, ${bytes(message.payload_bytes)}`;
    return html`${id(message.topic)} <span class="muted">${delivery}</span> ${preview(message)}`;
  }
  const field = ([name, value]) => `${name}=${typeof value === "object" ? JSON.stringify(value) : value}`;
  const fields = Object.entries(packet ?? {})
    .filter(([name]) => name !== "type")
    .map(field);
  return id((packet ? fields : [reason, topic, decided_by, address]).filter(Boolean).join(packet ? " " : "; "));
}

/** @param {Schema<"StreamEvent">} event */
function what({ event, packet, kind }) {
  if (!packet) return html`<${Badge} tone=${event === "connected" ? "good" : "plain"}>${words(kind ?? event)}<//>`;
  return html`<span class="muted">${event === "received" ? "from client" : "to client"}</span> <b>${packet.type}</b>`;
}

const TRACE_COLUMNS = [
  TIME_COLUMN,
  { name: "Event", style: "w2", cell: what },
  { name: "Details", style: "w5", cell: details },
];

const QUEUE_COLUMNS = [
  { name: "Topic", style: "w3", cell: (message) => messageLink("Queued message", message) },
  { name: "Payload", style: "w3", cell: preview },
];

/** A client that was only refused before it was authenticated has no tenant. @param {Schema<"ClientDetails">} [details] */
const isUnidentified = (details) => details?.last_refusal?.tenant === null && !details.connection && !details.session;

/**
 * The buttons, each with its question.
 * @param {{ name: any, details?: Schema<"ClientDetails">, onDone: () => void }} _
 */
function Actions({ name, details, onDone }) {
  const subject = id(name.client_id);
  const finish = (text) => (changed) => {
    onDone();
    return outcome(text(changed), changed);
  };
  const disconnect = () =>
    ask({
      title: html`Disconnect ${subject}?`,
      body: html`
        <p>
          The broker closes the connection. The client can reconnect
          immediately. ${details?.session ? "Its session and queue are kept." : "Its subscriptions are removed."}
        </p>
        <${Field} label="Reason (logged, and sent to MQTT 5 clients)"><input name="reason" /><//>
        <label><input type="checkbox" name="will" defaultChecked /> Publish the client's will, if it has one</label>
      `,
      verb: "Disconnect",
      run: ({ reason, will }) =>
        send("post", "/clients/disconnect", { ...name, reason: reason || null, will: Boolean(will) }).then(
          finish(({ count: n }) => `Closed ${count(n, "connection")}.`),
        ),
    });
  const clear = () =>
    ask({
      title: html`Clear the queue of ${subject}?`,
      body: html`
        <p>
          This deletes all queued messages (currently ${count(details?.session?.queued ?? 0, "message")}). Messages in
          flight are kept.
        </p>
      `,
      verb: "Clear the queue",
      run: () =>
        send("delete", "/session/queue", name).then(finish(({ count: n }) => `Dropped ${count(n, "message")}.`)),
    });
  const end = () =>
    ask({
      title: html`End the session of ${subject}?`,
      body: html`<p>This deletes the session's subscriptions and queue, and disconnects the client.</p>`,
      verb: "End the session",
      run: () => send("delete", "/session", name).then(finish(() => "The session has ended.")),
    });
  const banned = isUnidentified(details) ? { client_id: name.client_id } : name;
  return html`
    ${details?.connection && html`<button onClick=${disconnect}>Disconnect</button>`}
    ${Boolean(details?.session?.queued) && html`<button onClick=${clear}>Clear the queue</button>`}
    ${details?.session && html`<button onClick=${end}>End the session</button>`}
    <button onClick=${() => askToBan(banned, onDone)}>Ban</button>
  `;
}

/** @param {Schema<"Client">} client @returns {[string, unknown][]} */
const connectionFacts = (client) => [
  ["Tenant", tenantLink(client.tenant)],
  ["User", id(client.user)],
  ["Address", client.address],
  ["Node", short(client.node)],
  ["Protocol", `MQTT ${client.protocol} over ${client.transport}`],
  ["Keep-alive", client.keep_alive_s ? duration(client.keep_alive_s) : "none"],
  ["Connected at", asTime(client.connected_at)],
  ["Last packet at", asTime(client.last_packet_at)],
  ["Received from client", `${count(client.messages_received, "message")}, ${bytes(client.bytes_received)}`],
  ["Sent to client", `${count(client.messages_sent, "message")}, ${bytes(client.bytes_sent)}`],
  ["Not acknowledged", count(client.in_flight, "message")],
  ["Window is full", client.window_full],
  ["Waiting to be sent", `${count(client.queued, "message")}, ${bytes(client.queued_bytes + client.unsent_bytes)}`],
  ["Will topic", id(client.will_topic)],
  ["Credentials expire at", asTime(client.credentials_expire_at)],
];

/** @param {Schema<"Session">} session @returns {[string, unknown][]} */
const sessionFacts = (session) => [
  ["Persistent session", `on ${short(session.node)}, ${count(session.subscriptions, "subscription")}`],
  ["Queued", `${count(session.queued, "message")}, ${bytes(session.queued_bytes)}`],
  ["Oldest message queued at", asTime(session.oldest_at)],
  ["Session expires at", asTime(session.expires_at)],
];

/** @param {{ refusal: Schema<"Refusal"> }} _ */
const LastRefusal = ({ refusal }) => html`
  <${Card} title="Last refusal">
    <${Facts}
      facts=${[
        ["Cause", `${cause(refusal.kind)} (${refusal.kind})`],
        ["Detail", id(refusal.detail)],
        ["Decided by", id(refusal.decided_by)],
        ["Topic", id(refusal.topic)],
        ["Address", refusal.address],
        ["Time", asTime(refusal.at)],
        ["In a row", count(refusal.count, "time")],
      ]}
    />
  <//>
`;

/**
 * Nodes keep no history of a client, so the curves begin with the page.
 * @param {{ details?: Schema<"ClientDetails"> }} _
 */
function Traffic({ details }) {
  const [points, setPoints] = useState(/** @type {Point[]} */ ([]));
  const last = useRef(/** @type {{ ms: number, counters: Record<string, any> } | null} */ (null));
  useEffect(() => {
    if (!details) return;
    const [before, now] = [last.current, { ms: Date.now(), counters: details.connection ?? {} }];
    last.current = now;
    if (!before) return;
    const base = before.counters["connected_at"] === now.counters["connected_at"] ? before.counters : {};
    setPoints((old) => extended(old, { ms: now.ms, ...ratesBetween(base, now.counters, (now.ms - before.ms) / 1000) }));
  }, [details]);
  const lines = (what) => [
    [`${what}_received_per_s`, "From client"],
    [`${what}_sent_per_s`, "To client"],
  ];
  return html`
    <${Card} title="Messages"><${Chart} points=${points} lines=${lines("messages")} unit=${messageRate} /><//>
    <${Card} title="Bytes"><${Chart} points=${points} lines=${lines("bytes")} unit=${byteRate} /><//>
  `;
}

function Reconnects({ name }) {
  const { reconnecting, at } = useLive().status;
  const series = reconnecting.find(({ tenant, client_id }) => tenant === name.tenant && client_id === name.client_id);
  const text = series && `This client ${keepsReconnecting(series, at)}. See the live trace for the reason.`;
  return text && html`<p class="notice warn">${text}</p>`;
}

export function Client({ parameters: { tenant, client_id = "", user } }) {
  const who = useWho();
  const name = { tenant: tenant ?? who.tenant ?? "default", client_id, user };
  const { answer, problem, reload } = useAnswer("/client", name, { everyMs: POLL_MS });
  const [connection, session, isUnknown] = [answer?.connection, answer?.session, problem?.status === 404];
  const subscriptions = session?.subscriptions ?? connection?.subscriptions ?? 0;
  const state = html`<${Badge} tone=${connection ? "good" : "plain"}>${connection ? "connected" : "not connected"}<//>`;
  const actions = who.mayOperate && html`<${Actions} name=${name} details=${answer} onDone=${reload} />`;
  const facts = [
    ["State", state],
    ...(connection
      ? connectionFacts(connection)
      : [["Tenant", isUnidentified(answer) ? "unknown" : tenantLink(name.tenant)]]),
    ...(session ? sessionFacts(session) : [["Persistent session", "none"]]),
  ];
  return html`
    <${Failure} problem=${!isUnknown && problem} />
    <${Unanswered} of=${answer?.unanswered} />
    <${Reconnects} name=${name} />
    <${Card} title="Connection and session" actions=${actions}>
      ${answer || isUnknown ? html`<${Facts} facts=${facts} />` : nothing()}
    <//>
    ${answer?.last_refusal && html`<${LastRefusal} refusal=${answer.last_refusal} />`}
    <${Card} title="Live trace">
      <${Feed}
        name="trace"
        path="/streams/trace"
        query=${{ tenant, client_id }}
        columns=${TRACE_COLUMNS}
        empty="The client's next packet will appear here."
      />
    <//>
    <div class="columns short">
      <${Traffic} details=${answer} />
      <${Card} title="Subscriptions">
        ${
          subscriptions
            ? html`
              <${List}
                path="/subscriptions"
                query=${name}
                noun="subscription"
                columns=${SUBSCRIPTION_COLUMNS}
                version=${subscriptions}
              />
            `
            : nothing("None.")
        }
      <//>
      <${Card} title="Queue">
        ${
          session?.queued
            ? html`
          <${List} path="/session/queue" query=${name} noun="message" columns=${QUEUE_COLUMNS} />
        `
            : nothing("Empty.")
        }
      <//>
    </div>
    ${who.mayOperate && (connection || session) && html`<${RequestCard} name=${name} />`}
  `;
}
