// The frame around all pages: sign-in, navigation, and the health that is always in sight.

import { get, hasToken, login, returnToSignIn, signOut } from "./api.js";
import { examine } from "./findings.js";
import { short } from "./format.js";
import { Who, useWho } from "./hooks.js";
import { Bans } from "./pages/bans.js";
import { Client } from "./pages/client.js";
import { Clients, Sessions } from "./pages/clients.js";
import { Cluster } from "./pages/cluster.js";
import { Delayed } from "./pages/delayed.js";
import { Overview } from "./pages/overview.js";
import { Plans } from "./pages/plans.js";
import { Queue, Queues } from "./pages/queues.js";
import { Ranges } from "./pages/ranges.js";
import { Refusals } from "./pages/refusals.js";
import { Retained } from "./pages/retained.js";
import { Rules } from "./pages/rules.js";
import { FirstKey, SignIn } from "./pages/sign-in.js";
import { Tail } from "./pages/tail.js";
import { Tenant } from "./pages/tenant.js";
import { Tenants } from "./pages/tenants.js";
import { Subscribers } from "./pages/topics.js";
import { Usage } from "./pages/usage.js";
import { Users } from "./pages/users.js";
import { Badge, Brand, Failure, asId, asTime, nothing } from "./parts/basics.js";
import { Dialogs } from "./parts/dialog.js";
import { html, render, useEffect, useErrorBoundary, useLayoutEffect, useMemo, useRef, useState } from "./preact.js";
import { href, useRoute } from "./route.js";
import { Live, useLiveStatus } from "./status.js";
import { visible } from "./text.js";

/** Each page with its section. The first of a section opens it; one with a subject is about a single thing. */
const PAGES = [
  { name: "overview", section: "Overview", view: Overview },
  { name: "clients", section: "Clients", tab: "Connected", view: Clients },
  { name: "sessions", section: "Clients", tab: "Sessions", view: Sessions },
  { name: "refusals", section: "Clients", tab: "Refusals", view: Refusals },
  { name: "bans", section: "Clients", tab: "Bans", view: Bans },
  { name: "client", section: "Clients", subject: "client_id", view: Client },
  { name: "tail", section: "Topics", tab: "Tail and publish", view: Tail },
  { name: "subscribers", section: "Topics", tab: "Subscribers", view: Subscribers },
  { name: "retained", section: "Topics", tab: "Retained", view: Retained },
  { name: "delayed", section: "Topics", tab: "Delayed", view: Delayed },
  { name: "queues", section: "Queues", view: Queues },
  { name: "queue", section: "Queues", subject: "name", view: Queue },
  { name: "tenants", section: "Tenants", tab: "All tenants", view: Tenants },
  { name: "usage", section: "Tenants", tab: "Usage", view: Usage },
  { name: "plans", section: "Tenants", tab: "Plans", view: Plans },
  { name: "tenant", section: "Tenants", subject: "tenant", tab: "Summary", view: Tenant },
  { name: "users", section: "Tenants", subject: "tenant", tab: "Users", view: Users },
  { name: "rules", section: "Tenants", subject: "tenant", tab: "Rules", view: Rules },
  { name: "tenant-usage", section: "Tenants", subject: "tenant", tab: "Usage", view: Usage },
  { name: "cluster", section: "Cluster", tab: "Nodes", view: Cluster },
  { name: "ranges", section: "Cluster", tab: "Ranges", view: Ranges },
];

const THEMES = ["system", "dark", "light"];

function useTheme() {
  const [theme, setTheme] = useState(localStorage.getItem("bifro-theme") ?? THEMES[0]);
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = theme;
    localStorage.setItem("bifro-theme", theme);
    dispatchEvent(new Event("themechange"));
  }, [theme]);
  return { theme, next: () => setTheme(THEMES[(THEMES.indexOf(theme) + 1) % THEMES.length]) };
}

function Health({ live }) {
  if (live.problem) return html`<${Badge} tone="bad">No connection<//>`;
  if (!live.status) return null;
  const { tone, verdict, nodes } = examine(live);
  return html`
    <a class="health" href=${href("overview")}><${Badge} tone=${tone}>${verdict}${nodes && `: ${nodes}`}<//></a>
  `;
}

/** A fault in one page leaves the navigation working. */
function Guarded({ view, parameters }) {
  const [error] = useErrorBoundary((error) => console.error(error));
  return error ? html`<${Failure} problem=${error} />` : html`<${view} ...${{ parameters }} />`;
}

function Frame({ themes }) {
  const [who, live, { page: name, parameters }] = [useWho(), useLiveStatus(), useRoute()];
  const pages = PAGES.filter(({ name, section }) => !who.tenant || (section !== "Cluster" && name !== "plans"));
  const page = pages.find((one) => one.name === name) ?? pages[0];
  const subject = page.subject && (parameters[page.subject] ?? "");
  // The other parameters of a page with a tab are filters, and typing in a filter must not move the focus.
  const identity = JSON.stringify([page.name, page.tab ? subject : page.subject && parameters]);
  const [heading, shown] = [useRef(/** @type {HTMLElement | null} */ (null)), useRef(identity)];
  useEffect(() => {
    document.title = `${subject ? visible(subject) : page.section} · bifro-uring`;
    // This tells a screen reader that the page has changed.
    if (shown.current !== identity) heading.current?.focus();
    shown.current = identity;
  }, [identity]);
  const to = (one) => href(one.name, one.subject && subject ? { [one.subject]: subject } : {});
  const link = (one, text, isHere) => html`<a href=${to(one)} aria-current=${isHere ? "page" : undefined}>${text}</a>`;
  const sections = pages.filter((one, index) => one.section !== pages[index - 1]?.section);
  const tabs =
    page.tab && pages.filter((one) => one.tab && one.section === page.section && one.subject === page.subject);
  // The same node spares a page its rendering at each status, unless it shows the status.
  const content = useMemo(
    () => html`<${Guarded} key=${identity} view=${page.view} parameters=${parameters} />`,
    [parameters],
  );
  return html`
    <header>
      <button class="skip" onClick=${() => heading.current?.focus()}>Skip to content</button>
      <${Brand} />
      <nav aria-label="Sections">${sections.map((one) => link(one, one.section, one.section === page.section))}</nav>
      <${Health} live=${live} />
    </header>
    <main>
      ${
        live.problem &&
        html`<p class="notice bad" role="alert">
        Retrying: ${live.problem.message}.${
          live.status &&
          html`
          ${" "}This page shows data from ${asTime(live.status.at)}.
        `
        }
      </p>`
      }
      <div class="heading">
        <h1 ref=${heading} tabindex="-1">
          ${
            page.subject
              ? html`
            <span class="muted">${page.section.slice(0, -1)}</span> ${asId(subject)}
          `
              : page.section
          }
        </h1>
        ${
          tabs &&
          html`
          <nav class="tabs" aria-label=${page.section}>${tabs.map((one) => link(one, one.tab, one === page))}</nav>
        `
        }
      </div>
      <${Live.Provider} value=${live}>${live.status ? content : nothing()}<//>
    </main>
    <footer>
      <span>${live.status && `bifro-uring ${live.status.version}, node ${short(live.status.node)}`}</span>
      <span>${asId(who.name)}: ${who.role}${who.tenant && html` of ${asId(who.tenant)}`}</span>
      <button onClick=${themes.next}>Theme: ${themes.theme}</button>
      ${who.id && html`<button onClick=${signOut}>Sign out</button>`}
    </footer>
    <${Dialogs} />
  `;
}

function App() {
  const themes = useTheme();
  // Neither is known at first. Without `who`, `reason` says why a key is needed.
  const [{ who, reason }, setState] = useState(/** @type {{ who?: Schema<"Principal">, reason?: string }} */ ({}));
  const identify = () => get("/whoami").then((who) => setState({ who }));
  useLayoutEffect(() => {
    login.addEventListener("ended", (event) => setState({ reason: /** @type {CustomEvent} */ (event).detail }));
    login.addEventListener("begun", identify);
    const hasKeys = document.documentElement.dataset.hasKeys === "true";
    // A token may be left from a broker that had this address before.
    const first = () =>
      hasKeys && !hasToken()
        ? Promise.reject()
        : identify().catch((problem) => (hasKeys ? Promise.reject(problem) : identify()));
    returnToSignIn()
      .then(first)
      .catch((problem) => setState((old) => ({ reason: old.reason || (problem?.message ?? "") })));
  }, []);
  return html`
    ${who && html`<${Who.Provider} value=${who} key=${who.id}><${Frame} themes=${themes} /><//>`}
    ${reason !== undefined && html`<${SignIn} reason=${reason} />`}
    <${FirstKey} isNeeded=${who && !who.id} />
  `;
}

document.body.replaceChildren();
render(html`<${App} />`, document.body);
