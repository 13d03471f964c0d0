// The retained messages as a tree: read them, and delete one or a branch.

import { get, send, sweep } from "../api.js";
import { bytes, count } from "../format.js";
import { useWho } from "../hooks.js";
import { Search, asId } from "../parts/basics.js";
import { ask, notify } from "../parts/dialog.js";
import { List, TenantSearch } from "../parts/list.js";
import { MessageDetails, preview } from "../parts/message.js";
import { html, useMemo, useState } from "../preact.js";

/** Levels that get a branch. The rest of a deeper topic is the name of its leaf. */
const DEPTH_MAX = 12;
/** With at most so many messages, all branches are open at first. */
const OPEN_UP_TO = 30;

/** @typedef {Schema<"Message"> & { client_id: string, user: string }} Leaf */
/** @typedef {{ messages: number, bytes: number, branches: Map<string, Branch>, leaves: [string, Leaf][] }} Branch */
/** @typedef {{ name: string, depth: number, path: string, leaf?: Leaf, branch?: Branch, isOpen?: boolean }} Row */

const flattened = (items) => items.map(({ message, ...publisher }) => ({ ...message, ...publisher }));

/** @returns {Branch} */
const sprout = () => ({ messages: 0, bytes: 0, branches: new Map(), leaves: [] });

/** @param {Leaf[]} leaves */
function grow(leaves) {
  const root = sprout();
  for (const leaf of leaves) {
    const levels = leaf.topic.split("/");
    let branch = root;
    for (const level of levels.splice(0, Math.min(DEPTH_MAX, levels.length - 1))) {
      const child = branch.branches.get(level) ?? sprout();
      branch.branches.set(level, child);
      [child.messages, child.bytes, branch] = [child.messages + 1, child.bytes + leaf.payload_bytes, child];
    }
    branch.leaves.push([levels.join("/"), leaf]);
  }
  return root;
}

/** @param {Branch} parent @param {(path: string, isOnly: boolean) => boolean} opens @returns {Generator<Row>} */
function* rowsOf(parent, opens, above = "", depth = 0) {
  for (const [name, branch] of parent.branches) {
    const path = `${above}${name}/`;
    const isOpen = opens(path, parent.branches.size === 1);
    yield { name: `${name}/`, depth, path, branch, isOpen };
    if (isOpen) yield* rowsOf(branch, opens, path, depth + 1);
  }
  for (const [name, leaf] of parent.leaves) yield { name, depth, path: leaf.topic, leaf };
}

async function read(tenant, topic) {
  const { message, client_id } = await get("/retained/message", { tenant, topic });
  ask({
    title: "Retained message",
    body: html`<${MessageDetails} message=${message} facts=${[["Published by", asId(client_id)]]} />`,
  });
}

/** @param {string | undefined} tenant @param {Row} row */
async function askToDelete(tenant, { path, leaf }, onDone) {
  // `a/#` would also match `a`, which has a row of its own.
  const target = leaf ? path : `${path}+/#`;
  const matching = leaf ? 1 : await sweep("/retained", tenant, target, true);
  ask({
    title: html`Delete ${!leaf && "everything below "}${asId(path)}?`,
    body: html`
      <p>
        This deletes ${count(matching, "retained message")} on all nodes, and cannot be undone. Subscribers are not
        notified.
      </p>
    `,
    verb: "Delete",
    run: async () => {
      const deleted = leaf
        ? (await send("delete", "/retained/message", { tenant, topic: path })).count
        : await sweep("/retained", tenant, target, false);
      onDone();
      return `Deleted ${count(deleted, "retained message")}.`;
    },
  });
}

export function Retained({ parameters }) {
  const [{ tenant, filter }, who] = [parameters, useWho()];
  const [[chosen, setChosen], [version, setVersion]] = [useState(new Map()), useState({})];
  const arrange = useMemo(
    () => (leaves) => [
      ...rowsOf(grow(leaves), (path, isOnly) => chosen.get(path) ?? (isOnly || leaves.length <= OPEN_UP_TO)),
    ],
    [chosen],
  );
  const report = (problem) => notify(`The request failed: ${problem.message}`);
  /** @param {Row} row */
  const name = ({ name, depth, path, branch, isOpen }) => {
    const onClick = () => (branch ? setChosen(new Map(chosen).set(path, !isOpen)) : read(tenant, path).catch(report));
    return html`
      <button class="link twig" style=${{ "--depth": depth }} aria-expanded=${isOpen} onClick=${onClick}>
        ${asId(name)}
      </button>
    `;
  };
  /** @type {Columns<Row>} */
  const columns = [
    { name: "Topic", style: "w4", cell: name },
    {
      name: "Payload",
      style: "w4 minor",
      cell: ({ leaf, branch }) =>
        leaf ? preview(leaf) : html`<span class="muted">${count(branch?.messages ?? 0, "message")}</span>`,
    },
    {
      name: "Size",
      style: "w1 number minor",
      cell: ({ leaf, branch }) => bytes(leaf?.payload_bytes ?? branch?.bytes ?? 0),
    },
    { name: "Published by", style: "w2 minor", cell: ({ leaf }) => leaf && asId(leaf.client_id) },
  ];
  // A filter may hide messages of a branch.
  const isWhole = ({ path }) => !filter || (filter.endsWith("#") && path.startsWith(filter.slice(0, -1)));
  const remove = (row) =>
    (row.leaf || isWhole(row)) &&
    html`<button onClick=${() => askToDelete(tenant, row, () => setVersion({})).catch(report)}>Delete</button>`;
  if (who.mayOperate) columns.push({ name: "Action", style: "w1", cell: remove });
  return html`
    <div class="card">
      <div class="filters">
        <${Search} label="Filter" name="filter" placeholder="all" parameters=${parameters} wide />
        <${TenantSearch} parameters=${parameters} placeholder="default" />
      </div>
      <${List}
        path="/retained"
        query=${{ tenant, filter }}
        noun="retained message"
        select=${flattened}
        ...${{ columns, arrange, version }}
      />
    </div>
  `;
}
