// Questions before an action, and word of its outcome. They live above the pages, so a row that changes beneath a
// question does not take it away.

import { short } from "../format.js";
import { html, useLayoutEffect, useRef, useState } from "../preact.js";
import { Failure, Text, asId } from "./basics.js";

const NOTICE_MS = 8_000;

/**
 * @typedef {object} Question
 * @property {unknown} title
 * @property {unknown} body what will happen, and any fields
 * @property {string} [verb] the button that does it; without one the dialog only shows something
 * @property {boolean} [isHarmless]
 * @property {(fields: Record<string, any>) => Promise<string>} [run] returns what has happened
 */

const bus = new EventTarget();

export const ask = (/** @type {Question} */ question) =>
  bus.dispatchEvent(new CustomEvent("ask", { detail: question }));
/** The blank that binds a number to its unit would be spelled out like one in a name. */
export const notify = (/** @type {string} */ text) =>
  bus.dispatchEvent(new CustomEvent("notify", { detail: text.replace(/(?<=\d)\u00a0/g, " ") }));

/**
 * Adds to a sentence the nodes that a write has not reached.
 * @param {string} text
 * @param {Pick<Schema<"Changed">, "unanswered">} changed
 */
export const outcome = (text, { unanswered }) =>
  unanswered.length
    ? `${text} Unreachable nodes: ${unanswered.map(({ node, reason }) => short(node ?? reason)).join(", ")}.`
    : text;

/** Lines joined in a button, which shows them one below the other. @param {string[]} lines */
export function linesLink(title, lines) {
  const line = (text) => html`<${Text} text=${text} />${"\n"}`;
  const open = () => ask({ title, body: html`<pre tabindex="0">${lines.map(line)}</pre>` });
  return html`<button class="link" onClick=${open}>${asId(lines.join("; "))}</button>`;
}

/** Runs an action when a form is submitted, once at a time, and keeps its failure. */
export function useSubmit(/** @type {(fields: Record<string, any>) => Promise<unknown>} */ run) {
  const [{ isBusy, problem }, setState] = useState({ isBusy: false, problem: null });
  const onSubmit = (event) => {
    event.preventDefault();
    if (isBusy) return;
    setState({ isBusy: true, problem: null });
    const end = (problem) => setState({ isBusy: false, problem });
    run(Object.fromEntries(new FormData(event.target))).then(() => end(null), end);
  };
  return { isBusy, problem, onSubmit };
}

/** @param {{ question: Question, onClose: () => void }} _ */
function Dialog({ question: { title, body, verb, isHarmless, run }, onClose }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const close = () => {
    dialog.current?.close();
    // The event "close" waits for the next frame. Until then a secret would stay in the document.
    onClose();
  };
  const { isBusy, problem, onSubmit } = useSubmit(async (fields) => {
    if (run) notify(await run(fields));
    close();
  });
  return html`
    <dialog ref=${dialog} aria-labelledby="question" onClose=${onClose}>
      <form onSubmit=${onSubmit}>
        <h2 id="question">${title}</h2>
        ${body}
        <${Failure} problem=${problem} />
        <div class="actions">
          <button type="button" onClick=${close}>${verb ? "Cancel" : "Close"}</button>
          ${verb && html`<button class=${isHarmless ? "primary" : "danger"} aria-disabled=${isBusy}>${verb}</button>`}
        </div>
      </form>
    </dialog>
  `;
}

export function Dialogs() {
  const [question, setQuestion] = useState(/** @type {Question | null} */ (null));
  const [notice, setNotice] = useState({ text: "" });
  useLayoutEffect(() => {
    const ended = new AbortController();
    const on = (name, take) =>
      bus.addEventListener(name, (event) => take(/** @type {CustomEvent} */ (event).detail), ended);
    on("ask", setQuestion);
    on("notify", (text) => setNotice({ text }));
    // A question belongs to its page.
    addEventListener("hashchange", () => setQuestion(null), ended);
    return () => ended.abort();
  }, []);
  // A plain effect would run a frame later, and the timer of the last notice could remove this one.
  useLayoutEffect(() => {
    const timer = notice.text ? setTimeout(setNotice, NOTICE_MS, { text: "" }) : 0;
    return () => clearTimeout(timer);
  }, [notice]);
  const onClose = () => setQuestion((now) => (now === question ? null : now));
  return html`
    ${question && html`<${Dialog} key=${question} question=${question} onClose=${onClose} />`}
    <div class="toast" role="status">${notice.text && html`<p><${Text} text=${notice.text} /></p>`}</div>
  `;
}
