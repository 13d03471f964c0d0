// The small pieces that all pages are made of.

import { share, short, times } from "../format.js";
import { html, useLayoutEffect, useRef } from "../preact.js";
import { href, refine } from "../route.js";
import { pieces, visible } from "../text.js";

/** Characters of an identifier that are shown. It may have 65,535 bytes. */
const SHOWN_MAX = 300;
const TYPING_PAUSE_MS = 200;

export const Brand = () =>
  html`<span class="brand"><img src="dashboard/icon.svg" alt="" width="24" height="24" />bifro-uring</span>`;

/** Text with its hidden characters spelled out. @param {{ text: string }} _ */
export const Text = ({ text }) => pieces(text).map((piece, index) => (index % 2 ? html`<mark>${piece}</mark>` : piece));

/** An identifier that somebody else has chosen. Its writing direction ends with it. */
export function asId(/** @type {string | null | undefined} */ text) {
  if (!text) return html`<span class="muted">none</span>`;
  const cut = text.length > SHOWN_MAX ? `${text.slice(0, SHOWN_MAX)}…` : text;
  return html`<bdi class="id" dir="ltr" title=${visible(cut)}><${Text} text=${cut} /></bdi>`;
}

/** @param {{ tenant?: string | null, client_id: string, user?: string | null }} client */
export function clientLink({ tenant, client_id, user }) {
  return html`<a href=${href("client", { tenant, client_id, user })}>${asId(client_id)}</a>`;
}

export const tenantLink = (/** @type {string | null | undefined} */ tenant) =>
  tenant ? html`<a href=${href("tenant", { tenant })}>${asId(tenant)}</a>` : asId(tenant);

export function asTime(at, withMs = false) {
  if (!at) return null;
  const { local, utc } = times(at, withMs);
  return html`<time datetime=${new Date(at).toISOString()}><span>${local}</span> <small>${utc}</small></time>`;
}

/** Stands in for content that is not there. */
export const nothing = (text = "Loading…") => html`<p class="empty">${text}</p>`;

export const Badge = ({ tone, children }) => html`<span class="badge ${tone}">${children}</span>`;

export const Card = ({ title, actions = null, children }) => html`
  <section class="card" aria-label=${title}>
    <div class="card-head"><h2>${title}</h2>${actions && html`<div class="actions">${actions}</div>`}</div>
    ${children}
  </section>
`;

/** @param {{ facts: [string, unknown][] }} _ names and values; those without a value are left out */
export const Facts = ({ facts }) => html`
  <dl class="facts">${facts.map(([name, value]) => value && html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>
`;

/** @param {{ tiles: string[][] }} _ */
export const Tiles = ({ tiles }) => html`
  <div class="tiles">
    ${tiles.map(
      ([name, value, note, to]) => html`
      <a class="card" href=${to}><span>${name}</span><b>${value}</b><small>${note}</small></a>
    `,
    )}
  </div>
`;

const Bar = ({ part, tone }) => html`
  <span class="bar ${tone}" aria-hidden="true"><span style=${{ width: `${Math.min(100, 100 * part)}%` }} /></span>
`;

export const QuotaUse = ({ name, used, limit, tone }) => html`
  <span class="quota">
    <${Bar} part=${used / limit} tone=${tone} />
    <span>${share(name, used, limit)}</span>
    ${tone !== "good" && html`<${Badge} tone=${tone}>${used >= limit ? "at quota" : "near quota"}<//>`}
  </span>
`;

export const Failure = ({ problem }) =>
  problem && html`<p class="notice bad" role="alert"><${Text} text=${problem.message} /></p>`;

/** @param {{ of?: Schema<"Unanswered">[] }} _ */
export function Unanswered({ of = [] }) {
  const reasons = new Set(of.map(({ reason }) => reason));
  return (
    reasons.size > 0 && html`<p class="notice warn">This data may be incomplete: ${short([...reasons].join("; "))}.</p>`
  );
}

export const Field = ({ label, children, wide = false }) =>
  html`<label class="field ${wide ? "wide" : ""}"><span>${label}</span>${children}</label>`;

/** A parameter of the page, which follows what is typed. */
export function Search({ label, name, parameters, type = "search", placeholder = "", wide = false, list = undefined }) {
  const [value, input] = [parameters[name] ?? "", useRef(/** @type {HTMLInputElement | null} */ (null))];
  const typing = useRef({ timer: 0, sent: new Set() }).current;
  // The URL changes when a link is followed, and as an echo of typing, which may have gone on since.
  useLayoutEffect(() => {
    if (input.current && !typing.sent.has(value)) input.current.value = value;
    if (input.current?.value === value) typing.sent.clear();
  }, [value]);
  useLayoutEffect(() => () => clearTimeout(typing.timer), []);
  const onInput = ({ target }) => {
    clearTimeout(typing.timer);
    typing.timer = setTimeout(() => {
      typing.sent.add(target.value);
      refine({ [name]: target.value });
    }, TYPING_PAUSE_MS);
  };
  return html`
    <${Field} label=${label} wide=${wide}>
      <input
        type=${type}
        ref=${input}
        spellcheck=${false}
        autocapitalize="off"
        autocomplete="off"
        ...${{ placeholder, list, onInput }}
      />
    <//>
  `;
}

/**
 * A parameter of the page with a few values.
 * @param {{ label: string, name: string, parameters: Record<string, string>, options: string[][] }} _
 */
export const Choice = ({ label, name, parameters, options }) => html`
  <${Field} label=${label}>
    <select value=${parameters[name] ?? ""} onChange=${({ target }) => refine({ [name]: target.value })}>
      ${options.map(([value, text]) => html`<option value=${value}>${visible(text)}</option>`)}
    </select>
  <//>
`;
