// Calls /api/v1. The URLs are relative, so a proxy may serve the page below any path.

/** A stream sends something every five seconds. After this silence it counts as broken. */
const SILENCE_MS = 15_000;
const RETRY_MS_MAX = 8_000;
/** The API ends every request after 15 s. */
const TIMEOUT_MS = 20_000;
const TOKEN = "bifro-token";

/** A request that has failed. `status` is 0 if there was no answer. */
export class Problem extends Error {
  /** @param {number} status @param {string} detail @param {string} [field] */
  constructor(status, detail, field) {
    super(field ? `${field}: ${detail}` : detail);
    this.status = status;
  }
}

/** Fires "begun" after a sign-in, and "ended" when the API no longer accepts this browser. */
export const login = new EventTarget();

export const hasToken = () => localStorage.getItem(TOKEN) !== null;

/** A query string without the parameters that are absent. @param {Query} query */
export function encode(query) {
  const pairs = Object.entries(query).filter(([, value]) => value !== undefined && value !== null);
  return pairs.length ? `?${new URLSearchParams(pairs.map(([name, value]) => [name, String(value)]))}` : "";
}

/** @param {string} path @param {Query} query @param {RequestInit & { headers?: Record<string, string> }} options */
async function request(path, query, options) {
  const token = localStorage.getItem(TOKEN);
  const headers = { ...options.headers, ...(token && { "X-Bifro-Token": token }) };
  const response = await fetch(`${path[0] === "/" ? "api/v1" : ""}${path}${encode(query)}`, {
    ...options,
    headers,
  }).catch(() => {
    throw new Problem(0, "the node does not respond");
  });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({ detail: `the server returned status ${response.status}` }));
  // A sign-in may have replaced the token meanwhile.
  if (response.status === 401 && path !== "/login" && token === localStorage.getItem(TOKEN)) {
    localStorage.removeItem(TOKEN);
    login.dispatchEvent(new CustomEvent("ended", { detail: token ? "You have been signed out. Sign in again." : "" }));
  }
  throw new Problem(response.status, problem.detail, problem.field);
}

/**
 * @template {Path} P
 * @param {P} path @param {Query} [query]
 * @returns {Promise<Reply<P>>}
 */
export async function get(path, query = {}) {
  return (await request(path, query, { signal: AbortSignal.timeout(TIMEOUT_MS) })).json();
}

/** The items of all pages of a list. @param {Path} path @param {Query} [query] @returns {Promise<any[]>} */
export async function getAll(path, query = {}) {
  let [items, cursor] = [[], undefined];
  do {
    const page = /** @type {any} */ (await get(path, { ...query, limit: 1_000, cursor }));
    [items, cursor] = [items.concat(page.items), page.next_cursor];
  } while (cursor);
  return items;
}

/**
 * DELETE has its fields in the query, the others in the body.
 * @template {Path} P @template {"post" | "put" | "patch" | "delete"} M
 * @param {M} method @param {P} path @param {Record<string, any>} fields
 * @returns {Promise<Reply<P, M>>}
 */
export async function send(method, path, fields) {
  const [query, body] = method === "delete" ? [fields, undefined] : [{}, JSON.stringify(fields)];
  return (await request(path, query, { method: method.toUpperCase(), body })).json();
}

/**
 * Counts or deletes what a filter matches. The API ends a request after three seconds, and says where to go on.
 * @param {"/retained" | "/delayed"} path
 */
export async function sweep(path, tenant, filter, dry_run) {
  let [total, cursor] = [0, /** @type {string | null | undefined} */ (undefined)];
  do {
    const answer = await send("delete", path, { tenant, filter, dry_run, cursor });
    [total, cursor] = [total + answer.count, answer.next_cursor];
  } while (cursor);
  return total;
}

/** Exchanges a key for a cookie and a token. The key is not kept. @param {string} key */
export async function signIn(key) {
  if (!/^[!-~]+$/.test(key)) throw new Problem(401, "a key contains only ASCII characters and no spaces");
  const response = await request("/login", {}, { method: "POST", headers: { Authorization: `Bearer ${key}` } });
  localStorage.setItem(TOKEN, (await response.json()).token);
  login.dispatchEvent(new Event("begun"));
}

const oidc = async (step, fields) => {
  const body = JSON.stringify({ ...fields, redirect_uri: location.origin + location.pathname });
  return (await request(`oidc/${step}`, {}, { method: "POST", body })).json();
};

/** Goes to the identity provider. Only this tab knows the verifier, so only it can finish the sign-in. */
export async function leaveToSignIn() {
  const { url, verifier } = await oidc("begin", {});
  sessionStorage.setItem(TOKEN, JSON.stringify([verifier, location.hash]));
  location.assign(url);
}

/** Finishes the sign-in if the identity provider has just sent the browser back. */
export async function returnToSignIn() {
  const { code, state, error, error_description } = Object.fromEntries(new URLSearchParams(location.search));
  if (!state) return;
  const [verifier, hash] = JSON.parse(sessionStorage.getItem(TOKEN) ?? '["", ""]');
  sessionStorage.removeItem(TOKEN);
  history.replaceState(null, "", location.pathname + hash);
  // Anybody can write a link with an error text.
  if (!verifier) throw new Problem(403, "this tab has not begun the sign-in: try again");
  if (!code) throw new Problem(403, `the identity provider says: ${error_description ?? error}`);
  await signIn((await oidc("finish", { code, state, verifier })).key);
}

// Another tab has signed out.
addEventListener("storage", ({ key, newValue }) => key === TOKEN && !newValue && location.reload());

export async function signOut() {
  // Without the token the cookie is worthless, so this works even if the node is down.
  await send("delete", "/login", {}).catch(() => {});
  localStorage.removeItem(TOKEN);
  login.dispatchEvent(new CustomEvent("ended", { detail: "" }));
}

/** Passes on the fields of each server-sent event, and of each heartbeat. @param {Response} response */
async function readEvents(response, onFields) {
  const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const frames = (rest + chunk.value).split("\n\n");
    rest = frames.pop() ?? "";
    const field = (line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 1).trimStart()];
    for (const frame of frames) onFields(Object.fromEntries(frame.split("\n").map(field)));
  }
}

/**
 * Follows a stream, and resumes it when it breaks. EventSource would do that too, but it can neither send the token
 * nor say why it has failed. Returns a function that ends it.
 * @param {Path} path @param {Query} query @param {(event: any) => void} onEvent
 * @param {(problem: Problem | null) => void} onState null while events arrive
 */
export function follow(path, query, onEvent, onState) {
  let attempt = new AbortController();
  let [isOver, lastId, failures, timer] = [false, "", 0, 0];
  const wait = (action, ms) => {
    clearTimeout(timer);
    timer = setTimeout(action, ms);
  };
  const take = ({ id, data }) => {
    if (isOver) return;
    wait(() => attempt.abort(), SILENCE_MS);
    [lastId, failures] = [id ?? lastId, 0];
    onState(null);
    if (data) onEvent(JSON.parse(data));
  };
  const connect = async () => {
    attempt = new AbortController();
    wait(() => attempt.abort(), SILENCE_MS);
    let problem = new Problem(0, "the node does not respond");
    try {
      await readEvents(
        await request(path, query, { signal: attempt.signal, headers: { "Last-Event-ID": lastId } }),
        take,
      );
    } catch (error) {
      if (error instanceof Problem) problem = error;
    }
    if (isOver) return;
    onState(problem);
    // 403 can pass: the key's tenant may be suspended.
    const isFinal = problem.status >= 400 && problem.status < 500 && ![403, 429].includes(problem.status);
    if (!isFinal) wait(connect, Math.min(RETRY_MS_MAX, 500 * 2 ** failures++));
  };
  connect();
  return () => {
    isOver = true;
    clearTimeout(timer);
    attempt.abort();
  };
}
