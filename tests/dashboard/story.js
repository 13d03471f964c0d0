// Tests that run in order, in one tab and against one cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Tab } from "./browser.js";
import { PATIENCE_MS } from "./cluster.js";

/**
 * @param {import("./cluster.js").Cluster} cluster
 * @param {import("playwright-core").Browser} browser
 * @param {Tab} tab
 */
export function story(cluster, browser, tab) {
  let hasFailed = false;

  /** A test after which the page must have no fault. After a failure the rest would only wait in vain. */
  function step(name, /** @type {(context: import("node:test").TestContext) => Promise<unknown>} */ run) {
    return test(name, { skip: hasFailed, timeout: 8 * PATIENCE_MS }, async (context) => {
      hasFailed = true;
      await run(context)
        .catch(async (error) => {
          await tab.shoot("failure");
          throw error;
        })
        .finally(() => tab.faults.forEach((fault) => context.diagnostic(fault)));
      assert.deepEqual(tab.faults, []);
      tab.forget();
      hasFailed = false;
    });
  }

  /** Another person, with a new key. */
  async function guest(name, role, tenant) {
    const { id, key } = await cluster.call("POST", "/keys", { name, role, tenant });
    const other = await Tab.open(browser, tab.origin, tab.artifacts);
    await other.go();
    await other.signIn(key);
    await other.card("Health").waitFor();
    return { other, id, key };
  }

  return { step, guest };
}
