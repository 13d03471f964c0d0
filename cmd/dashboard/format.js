// Numbers with their units, and times.

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const FINE = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const NBSP = "\u00a0";

export const number = (/** @type {number} */ value) => (Math.abs(value) < 10 ? FINE : WHOLE).format(value);

/** @param {number} value @param {string} noun in the singular */
export const count = (value, noun) => `${number(value)}${NBSP}${noun}${value === 1 ? "" : "s"}`;

export const counted = (noun) => (/** @type {number} */ value) => count(value, noun);

export function bytes(/** @type {number} */ value) {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${number(value / 1024 ** power)}${NBSP}${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

export const messageRate = (/** @type {number} */ value) => `${number(value)}${NBSP}msg/s`;
export const byteRate = (/** @type {number} */ value) => `${bytes(value)}/s`;

export function duration(/** @type {number} */ seconds) {
  const [size, unit] =
    seconds < 120 ? [1, "s"] : seconds < 7200 ? [60, "min"] : seconds < 172_800 ? [3600, "h"] : [86_400, "days"];
  return `${WHOLE.format(Math.max(0, Math.floor(seconds / size)))}${NBSP}${unit}`;
}

/** The time from one timestamp to another. Both are the broker's, since the reader's clock may be wrong. */
export const between = (/** @type {string} */ from, /** @type {string} */ to) =>
  duration((Date.parse(to) - Date.parse(from)) / 1000);

export const keepsReconnecting = ({ connects, since }, /** @type {string} */ now) =>
  `keeps reconnecting: ${count(connects, "connection")} in ${between(since, now)}`;

/** A time in the reader's zone, and in UTC. The first has a date unless it is today. @param {string | number} at */
export function times(at, withMs = false) {
  const shifted = (date) => new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString();
  const [date, today] = [new Date(at), shifted(new Date()).slice(0, 10)];
  const [local, end] = [shifted(date).replace("T", " "), withMs ? 23 : 19];
  return {
    local: local.slice(local.startsWith(today) ? 11 : 0, end),
    utc: `${date.toISOString().slice(11, end)}${NBSP}UTC`,
  };
}

/** Cuts the ids of nodes in a text of the broker to six of their up to twenty digits. The Cluster page has all. */
export const short = (/** @type {string} */ text) => text.replace(/\b(n\d{6})\d+/g, "$1");

/** A key such as `quota.total_connections` in words. */
export const words = (/** @type {string} */ key) => key.replace(/^quota\.total_/, "").replaceAll("_", " ");

/**
 * The units of tenants' settings, by their keys. The first that matches applies.
 * @type {[RegExp, (value: number) => string][]}
 */
const UNITS = [
  [/bytes_per_s/, byteRate],
  [/_per_second$/, (value) => `${number(value)}${NBSP}per s`],
  [/rate/, messageRate],
  [/bytes/, bytes],
  [/_s$/, (value) => `${number(value)}${NBSP}s`],
  [/_ms$/, (value) => `${number(value)}${NBSP}ms`],
  [/qos$/, (value) => `QoS${NBSP}${value}`],
  ...Object.entries({
    connection: /connections/,
    subscription: /subscriptions/,
    session: /sessions|persistent_fanout/,
    group: /group_fanout/,
    member: /members/,
    level: /levels/,
    topic: /topics|alias/,
    filter: /filters/,
    time: /times/,
    message: /messages|maximum|matches/,
  }).map(([noun, keys]) => /** @type {[RegExp, (value: number) => string]} */ ([keys, counted(noun)])),
];

/** A value of a setting or quota, with its unit. @param {string} key @param {number} value */
export const amount = (key, value) => (UNITS.find(([keys]) => keys.test(key))?.[1] ?? number)(value);

/** The use of a quota. A unit that both numbers share is said once. */
export function share(/** @type {string} */ key, /** @type {number} */ used, /** @type {number} */ limit) {
  return `${key.includes("bytes") ? amount(key, used) : number(used)} of ${amount(key, limit)}`;
}

/** What the most common kinds of refusal mean. */
const CAUSES = {
  unauthenticated_client: "Wrong credentials",
  not_authorized_client: "Not authorized, or banned",
  resource_throttled: "Connection exceeds a tenant's quota",
  out_of_tenant_resource: "A tenant's quota is used up",
  pub_action_disallow: "Not allowed to publish",
  sub_action_disallow: "Not allowed to subscribe",
  kicked: "Client id taken over by another connection",
  idle: "Keep-alive timed out",
  server_busy: "The server is busy",
  sub_stalled: "Subscriber is too slow",
  exceed_pub_rate: "Publish rate limit exceeded",
  inbox_transient_error: "The persistent session is unreachable",
};

export const cause = (/** @type {string} */ kind) =>
  CAUSES[kind] ?? words(kind).replace(/^./, (first) => first.toUpperCase());
