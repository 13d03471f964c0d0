// A list of the API, read by its cursors as one scrolls. The tab holds a bounded part of it, however long it is.

import { encode, get, getAll } from "../api.js";
import { count, number } from "../format.js";
import { useAnswer, useWho } from "../hooks.js";
import { html, useEffect, useMemo, useState } from "../preact.js";
import { download, visible } from "../text.js";
import { Failure, Search, Unanswered } from "./basics.js";
import { notify } from "./dialog.js";
import { LongTable, sorted } from "./table.js";

/** Rows that are held at a time. A button leads on to the next ones. */
const ROWS_MAX = 20_000;
const FIRST_PAGE = 100;
const PAGE = 1_000;

/** The rows of a list from a cursor on. */
class Rows {
  /** @type {any[]} */ items = [];
  /** @type {Schema<"Unanswered">[]} */ unanswered = [];
  /** @type {Error | undefined} */ problem;
  isLoading = false;
  isComplete = false;

  /** @param {Path} path @param {Query} query @param {string | undefined} cursor @param {() => void} onChange */
  constructor(path, query, cursor, onChange) {
    this.read = (page) => /** @type {Promise<any>} */ (get(path, { ...page, ...query }));
    this.cursor = cursor;
    this.onChange = onChange;
  }

  get hasMore() {
    return !this.isComplete && !this.problem && this.items.length < ROWS_MAX;
  }

  async more() {
    if (this.isLoading || !this.hasMore) return;
    this.isLoading = true;
    try {
      const limit = this.items.length ? Math.min(PAGE, ROWS_MAX - this.items.length) : FIRST_PAGE;
      const { items, next_cursor, unanswered } = await this.read({ limit, cursor: this.cursor });
      [this.items, this.unanswered] = [this.items.concat(items), this.unanswered.concat(unanswered)];
      [this.cursor, this.isComplete] = [next_cursor, !next_cursor];
    } catch (problem) {
      this.problem = /** @type {Error} */ (problem);
    }
    this.isLoading = false;
    this.onChange();
  }
}

/**
 * @param {object} _
 * @param {Path} _.path
 * @param {Query} _.query
 * @param {string} _.noun what a row is
 * @param {Columns<any>} _.columns
 * @param {(items: any[]) => any[]} [_.select] picks or converts items
 * @param {(rows: any[]) => any[]} [_.arrange] makes the rows to show of those
 * @param {unknown} [_.version] another one reads the list again
 * @param {string} [_.wholeFile] the name of a download that has all rows, not only the loaded ones
 */
function Listing({ path, query, noun, columns, select = unchanged, arrange = unchanged, version, wholeFile }) {
  const [, setChanges] = useState(0);
  const [start, setStart] = useState({ cursor: /** @type {string | undefined} */ (undefined), skipped: 0 });
  const [order, setOrder] = useState(null);
  const list = useMemo(
    () => new Rows(path, query, start.cursor, () => setChanges((before) => before + 1)),
    [start, version],
  );
  // The API does not sort, so an order waits for all rows that fit.
  useEffect(() => void (order && list.more()));
  const inForce = list.hasMore ? null : order;
  const found = useMemo(() => sorted(select(list.items), columns, inForce), [list.items, select, inForce]);
  const rows = useMemo(() => arrange(found), [found, arrange]);
  const isCut = !list.isComplete && !list.hasMore && !list.problem;
  const extent = list.isComplete
    ? ""
    : isCut
      ? order
        ? "; more exist, and only the loaded rows are sorted"
        : "; more exist"
      : " so far";
  const after = start.skipped ? ` after the first ${number(start.skipped)}` : "";
  const summary = count(found.length, noun) + after + extent;
  const save = async () => download(wholeFile ?? `${noun}s`, wholeFile ? await getAll(path, query) : found);
  const report = (problem) => notify(`The download failed: ${problem.message}`);
  return html`
    <div class="list">
      <${Failure} problem=${list.problem} />
      <${Unanswered} of=${list.unanswered} />
      <div class="card-head">
        <p class="muted" role="status">${list.hasMore && !found.length ? "Searching…" : summary}</p>
        <div class="actions">
          ${
            isCut &&
            html`
            <button onClick=${() => setStart({ cursor: list.cursor, skipped: start.skipped + list.items.length })}>
              Next ${noun}s
            </button>
          `
          }
          <button onClick=${() => setStart({ cursor: undefined, skipped: 0 })}>Refresh</button>
          <button disabled=${!found.length} onClick=${() => save().catch(report)}>Download CSV</button>
        </div>
      </div>
      <${LongTable}
        key=${start}
        label=${`${noun}s`}
        ...${{ columns, rows, order }}
        onOrder=${setOrder}
        hasMore=${list.hasMore}
        onEnd=${() => list.more()}
      />
    </div>
  `;
}

const unchanged = (rows) => rows;

/** Another query is another list, which begins at its top. @param {Parameters<typeof Listing>[0]} properties */
export const List = (properties) =>
  html`<${Listing} key=${properties.path + encode(properties.query)} ...${properties} />`;

/** The `version` of a list, and buttons whose questions renew it when they are done. */
export function useActions() {
  const [version, setVersion] = useState({});
  const button = (verb, question, subject) =>
    html`<button onClick=${() => question(subject, () => setVersion({}))}>${verb}</button>`;
  return { version, button };
}

/** The parameter `tenant`, with the known ones as suggestions. A tenant's key has no choice. */
export function TenantSearch({ parameters, placeholder = "all" }) {
  const isFixed = Boolean(useWho().tenant);
  const tenants = useAnswer(isFixed ? null : "/tenants", { limit: 200 }).answer?.items ?? [];
  if (isFixed) return null;
  return html`
    <${Search} label="Tenant" name="tenant" list="tenants" ...${{ parameters, placeholder }} />
    <datalist id="tenants">
      ${tenants.map(({ name }) => visible(name) === name && html`<option value=${name} />`)}
    </datalist>
  `;
}
