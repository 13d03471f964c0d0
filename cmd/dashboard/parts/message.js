// Shows a message: as a line, and whole.

import { bytes } from "../format.js";
import { html } from "../preact.js";
import { Facts, Text, asId, asTime } from "./basics.js";
import { ask } from "./dialog.js";

/** Characters of a payload that are shown. More would stall the tab. */
const SHOWN_MAX = 65_536;

/** @param {string} base64 @param {number} most bytes */
function hex(base64, most) {
  const data = atob(base64.slice(0, 4 * Math.ceil(most / 3)));
  return [...data].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");
}

/** @param {Schema<"Message">} message */
export function preview({ payload, payload_base64, decoded }) {
  if (decoded) return html`<span class="muted">Sparkplug</span> ${asId(decoded.replace(/^.*?"metrics":/, ""))}`;
  if (payload_base64) return html`<span class="muted">hex</span> ${asId(hex(payload_base64, 48))}`;
  return payload ? asId(payload) : html`<span class="muted">empty</span>`;
}

/** @param {Schema<"Message">} message */
export const flags = ({ qos, retain }) => `QoS ${qos}${retain ? ", retain" : ""}`;

/** The topic of a message, as a button that shows the whole. */
export function messageLink(title, message, facts) {
  const open = () => ask({ title, body: html`<${MessageDetails} ...${{ message, facts }} />` });
  return html`<button class="link" onClick=${open}>${asId(message.topic)}</button>`;
}

/** @param {{ message: Schema<"Message">, facts?: [string, unknown][] }} _ */
export function MessageDetails({ message, facts = [] }) {
  const { topic, payload, payload_base64, decoded, payload_bytes, truncated, expires_at, properties } = message;
  const metrics = decoded?.replace(/(?<=[[,])(?=\{"(name|problem)":)/g, "\n  ");
  const text = metrics ?? payload ?? hex(payload_base64 ?? "", SHOWN_MAX);
  const label = decoded ? "Payload as JSON" : payload_base64 ? "Payload in hexadecimal" : "Payload";
  const id = (value) => value && asId(value);
  const own = [
    ["Topic", id(topic)],
    ["Delivery", flags(message)],
    ["Size", `${bytes(payload_bytes)}${truncated || text.length > SHOWN_MAX ? " (only the beginning is shown)" : ""}`],
    ["Expires", asTime(expires_at)],
    ["Content type", id(properties.content_type)],
    ["Response topic", id(properties.response_topic)],
    ["Correlation data (base64)", id(properties.correlation_data_base64)],
    ...(properties.user_properties ?? []).map(({ name, value }) => ["User property", html`${id(name)} = ${id(value)}`]),
  ];
  // Line breaks and indentation are the payload's own layout.
  const laidOut = text
    .slice(0, SHOWN_MAX)
    .split(/(\r?\n[ \t]*)/)
    .map((part, index) => (index % 2 ? part : html`<${Text} text=${part} />`));
  return html`
    <${Facts} facts=${[...own, ...facts]} />
    <pre tabindex="0" role="group" aria-label=${label}>${laidOut}</pre>
  `;
}
