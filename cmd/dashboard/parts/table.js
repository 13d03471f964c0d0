// Tables. Only the rows in sight of a long one exist in the document.

import { html, useEffect, useState } from "../preact.js";
import { nothing, tenantLink } from "./basics.js";

/** The height of a row of a long table, as in style.css. */
const ROW_PX = 36;
/** Rows beyond each edge, so that the Tab key finds the next one. */
const MARGIN = 10;

/**
 * @template T
 * @typedef {object} Column
 * @property {string} name
 * @property {(row: T) => unknown} cell
 * @property {(row: T) => string | number} [order] makes it sortable
 * @property {string} [style] classes: `number`, `minor` (not on narrow screens), and a width from `w1` to `w4`
 */

/**
 * A sortable column that shows one field.
 * @template [T=any]
 * @param {string} name @param {string} style @param {NoInfer<keyof T>} field @param {(value: any) => unknown} [show]
 * @returns {Column<T>}
 */
export const column = (name, style, field, show = String) => ({
  name,
  style,
  cell: (row) => show(row[field]),
  order: (row) => /** @type {any} */ (row[field]) ?? "",
});

export const TENANT = column("Tenant", "w1 minor", "tenant", tenantLink);

/** @typedef {{ name: string, sign: number }} Order */

const COLLATOR = new Intl.Collator("en", { numeric: true });

/** @template T @param {T[]} rows @param {Column<T>[]} columns @param {Order | null} order */
export function sorted(rows, columns, order) {
  const key = columns.find(({ name }) => name === order?.name)?.order;
  if (!key || !order) return rows;
  const compare = (one, other) => (typeof one === "number" ? one - other : COLLATOR.compare(one, other));
  return [...rows].sort((one, other) => order.sign * compare(key(one), key(other)));
}

function Head({ columns, order, onOrder }) {
  const heading = ({ name, style = "", order: key }) => {
    const sign = order?.name === name ? order.sign : 0;
    const next = { name, sign: -sign || (style.includes("number") ? -1 : 1) };
    return html`
      <th scope="col" class=${style} aria-sort=${["descending", undefined, "ascending"][sign + 1]}>
        ${key && onOrder ? html`<button onClick=${() => onOrder(next)}>${name}</button>` : name}
      </th>
    `;
  };
  return html`<thead><tr aria-rowindex="1">${columns.map(heading)}</tr></thead>`;
}

const cells = (columns, row) => columns.map(({ cell, style }) => html`<td class=${style}>${cell(row)}</td>`);

/** A short table. `rows` is undefined while they load. */
export function Table({ label, columns, rows, empty = "None.", identify = undefined, style = "" }) {
  if (!rows?.length) return rows ? nothing(empty) : nothing();
  return html`
    <div class="table ${style}" role="group" aria-label=${label} tabindex="0">
      <table>
        <${Head} columns=${columns} />
        <tbody>
          ${rows.map((row, index) => html`<tr key=${identify ? row[identify] : index}>${cells(columns, row)}</tr>`)}
        </tbody>
      </table>
    </div>
  `;
}

/** A long table. `onEnd` is called while its end is near; `hasMore` says that more rows may follow. */
export function LongTable({ label, columns, rows, order, onOrder, hasMore = false, onEnd = () => {} }) {
  const [top, setTop] = useState(0);
  const inSight = Math.ceil(innerHeight / ROW_PX);
  const first = Math.max(0, Math.min(top, rows.length - inSight) - MARGIN);
  const end = Math.min(rows.length, first + inSight + 2 * MARGIN);
  useEffect(() => void (hasMore && end + inSight >= rows.length && onEnd()));
  const onScroll = ({ target }) => setTop(Math.floor(target.scrollTop / ROW_PX));
  const gap = (key, count) =>
    count > 0 && html`<tr key=${key} aria-hidden="true" style=${{ height: `${count * ROW_PX}px` }} />`;
  const row = (one, index) =>
    html`<tr key=${first + index} aria-rowindex=${first + index + 2}>${cells(columns, one)}</tr>`;
  return html`
    <div class="table long" role="group" aria-label=${label} tabindex="0" onScroll=${onScroll}>
      <table aria-rowcount=${hasMore ? -1 : rows.length + 1}>
        <${Head} ...${{ columns, order, onOrder }} />
        <tbody>${gap("above", first)}${rows.slice(first, end).map(row)}${gap("below", rows.length - end)}</tbody>
      </table>
    </div>
  `;
}
