// Connects components to the API. Nothing is polled while the tab is hidden.

import { encode, follow, get } from "./api.js";
import { createContext, useContext, useEffect, useRef, useState } from "./preact.js";

const ROLES = ["viewer", "operator", "admin"];

export const Who = createContext(/** @type {Schema<"Principal">} */ ({}));

/** The key that is signed in, and what it may do. `mayManage` is about users and rules, also of its own tenant. */
export function useWho() {
  const who = useContext(Who);
  const mayOperate = ROLES.indexOf(who.role) >= ROLES.indexOf("operator");
  const mayManage = who.role === "admin";
  return { ...who, mayOperate, mayManage, mayAdminister: mayManage && !who.tenant };
}

export function useIsVisible() {
  const [isVisible, setVisible] = useState(!document.hidden);
  useEffect(() => {
    const update = () => setVisible(!document.hidden);
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  return isVisible;
}

/**
 * The answer of a route. After a failure the last one stays, unless the thing is gone.
 * @template {Path} P
 * @param {P | null} path null asks nothing @param {Query} [query]
 * @param {{ everyMs?: number, version?: unknown }} [options] another `version` asks again at once
 * @returns {{ answer?: Reply<P>, problem?: import("./api.js").Problem, reload: () => void }}
 */
export function useAnswer(path, query = {}, { everyMs, version } = {}) {
  const [url, isVisible] = [path + encode(query), useIsVisible()];
  const [state, setState] = useState(/** @type {{ url?: string, answer?: any, problem?: any }} */ ({}));
  const [reloads, setReloads] = useState(0);
  useEffect(() => {
    if (!path || !isVisible) return;
    let [isOver, timer] = [false, 0];
    const ask = async () => {
      const began = performance.now();
      const outcome = await get(path, query).then(
        (answer) => ({ answer, problem: undefined }),
        (problem) => ({ answer: undefined, problem }),
      );
      if (isOver) return;
      const stale = (old) => (old.url === url && outcome.problem?.status !== 404 ? old.answer : undefined);
      setState((old) => ({ url, answer: outcome.answer ?? stale(old), problem: outcome.problem }));
      // A node that answers slowly is asked less often.
      if (everyMs) timer = setTimeout(ask, everyMs + 2 * (performance.now() - began));
    };
    ask();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }, [url, isVisible, version, reloads]);
  return { ...(state.url === url && state), reload: () => setReloads((before) => before + 1) };
}

/**
 * Follows a stream. Returns undefined until it has begun, null while it is live, and otherwise what is wrong.
 * @param {Path | null} path null follows nothing @param {Query} query @param {(event: any) => void} onEvent
 */
export function useStream(path, query, onEvent) {
  const [problem, setProblem] = useState(/** @type {import("./api.js").Problem | null | undefined} */ (undefined));
  const handler = useRef(onEvent);
  handler.current = onEvent;
  useEffect(() => {
    setProblem(undefined);
    if (path) return follow(path, query, (event) => handler.current(event), setProblem);
  }, [path + encode(query)]);
  return problem;
}
