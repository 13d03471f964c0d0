// What has changed in the last hour, in words.

import { describeState } from "../findings.js";
import { count, short } from "../format.js";
import { html } from "../preact.js";
import { href } from "../route.js";
import { useLive } from "../status.js";
import { Card, asId, asTime, nothing } from "./basics.js";

const HOUR_MS = 3_600_000;
const SHOWN_MAX = 100;

/** What a request has done, and the page that shows the result. */
const REQUESTS = {
  "POST /clients/disconnect": ["disconnected", "clients"],
  "POST /bans": ["banned", "bans"],
  "DELETE /bans": ["lifted the ban on", "bans"],
  "DELETE /session": ["ended the session of", "sessions"],
  "DELETE /session/queue": ["cleared the queue of", "sessions"],
  "PUT /retained/message": ["set the retained message of", "retained"],
  "DELETE /retained/message": ["deleted the retained message of", "retained"],
  "DELETE /retained": ["deleted the retained messages of", "retained"],
  "DELETE /delayed/message": ["cancelled a delayed message of", "delayed"],
  "DELETE /delayed": ["cancelled the delayed messages of", "delayed"],
  "PUT /queue": ["set the queue", "queues"],
  "DELETE /queue": ["deleted the queue", "queues"],
  "DELETE /queue/messages": ["purged the queue", "queues"],
  "POST /queue/replay": ["replayed the dead letters of", "queues"],
  "POST /queue/replay/kept": ["replayed kept messages of", "queues"],
  "POST /queue/skip": ["skipped a message of", "queues"],
  "PUT /connector": ["set the connector", "queues"],
  "DELETE /connector": ["deleted the connector", "queues"],
  "PATCH /tenant": ["changed settings of the tenant", "tenants"],
  "POST /tenants": ["created the tenant", "tenants"],
  "POST /tenant/suspend": ["suspended the tenant", "tenants"],
  "POST /tenant/resume": ["resumed the tenant", "tenants"],
  "DELETE /tenant": ["asked to delete the tenant", "tenants"],
  "POST /users": ["added the user", "tenants"],
  "POST /users/import": ["imported users into", "tenants"],
  "PATCH /user": ["changed the user", "tenants"],
  "DELETE /user": ["deleted the user", "tenants"],
  "PUT /rules": ["set rules in", "tenants"],
  "POST /rules/add": ["added rules in", "tenants"],
  "POST /rules/remove": ["removed rules in", "tenants"],
  "DELETE /rules": ["deleted rules in", "tenants"],
  "PATCH /plan": ["set the plan", "plans"],
  "DELETE /plan": ["deleted the plan", "plans"],
  "POST /nodes/drain": ["drained node", "cluster"],
  "POST /nodes/undrain": ["cancelled the drain of node", "cluster"],
  "POST /nodes/reserve-stop": ["reserved a stop of nodes", "cluster"],
  "POST /nodes/remove": ["removed node", "cluster"],
  "POST /ranges/lead": ["moved the leader of", "ranges"],
  "POST /ranges/recover": ["recovered", "ranges"],
};

/** @param {{ node: string, from?: string | null, to: string }} change */
function ofNode({ node, from, to }) {
  const [word, tone] = describeState(to);
  const back =
    { alive: "has restarted", draining: "is no longer draining", impaired: "is healthy again" }[from ?? ""] ??
    (from ? "is back" : "has joined");
  const verb =
    { alive: back, dead: "went down", evicted: "has been down for too long", left: "was stopped" }[to] ?? `is ${word}`;
  return [`Node ${short(node)} ${verb}`, tone, "cluster"];
}

/** Text, tone and page of a change. @param {Schema<"ChangeDetails">} what */
function describe(what) {
  switch (what.kind) {
    case "node":
      return ofNode(what);
    case "leaderless":
      return what.ranges
        ? [`No leader for ${count(what.ranges, "range")}`, "bad", "ranges"]
        : ["All ranges have leaders", "good", "ranges"];
    case "leads":
      return [`Node ${short(what.node)} became the leader of ${count(what.ranges, "range")}`, "plain", "ranges"];
    default: {
      const [verb, page] = REQUESTS[what.request] ?? [html`sent ${asId(what.request)}`, "cluster"];
      const subject = what.subject && (page === "cluster" ? short(what.subject) : what.subject);
      return [html`${asId(what.by)} ${verb} ${subject && asId(subject)}`, "info", page];
    }
  }
}

/** @param {{ only?: (page: string) => boolean }} _ selects changes by the page that they concern */
export function Changes({ only = () => true }) {
  const { status, changes } = useLive();
  const recent = changes?.filter(
    ({ at, what }) => Date.parse(at) > Date.parse(status.at) - HOUR_MS && only(describe(what)[2]),
  );
  const item = ({ at, what }) => {
    const [text, tone, page] = describe(what);
    return html`<li class=${tone}><a href=${href(page)}>${text}</a>${asTime(at)}</li>`;
  };
  const shown = recent?.slice(0, SHOWN_MAX).map(item);
  return html`
    <${Card} title="Changes in the last hour">
      ${recent?.length ? html`<ol class="changes">${shown}</ol>` : nothing(recent && "Nothing has changed.")}
    <//>
  `;
}
