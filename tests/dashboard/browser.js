// Drives Chromium, and notes whatever a page must never do.

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";
import { PATIENCE_MS, until } from "./cluster.js";

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

const WIDE = { width: 1280, height: 900 };
const NARROW = { width: 360, height: 740 };

export function launch() {
  const onPath = (process.env.PATH ?? "").split(delimiter).map((directory) => join(directory, "chromium"));
  const executablePath = process.env.BIFRO_CHROMIUM ?? onPath.find(existsSync);
  assert.ok(executablePath, "install chromium, or set BIFRO_CHROMIUM");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"], timeout: PATIENCE_MS });
}

/** A browser profile of its own with one page. */
export class Tab {
  /** Errors, alerts, and requests to other origins. @type {string[]} */
  noted = [];
  /** @type {RegExp[]} */
  forgiven = [];

  /** What was noted and is not forgiven. */
  get faults() {
    const isForgiven = (one) =>
      one.startsWith("console: Failed to load resource") && this.forgiven.some((fault) => fault.test(one));
    return this.noted.filter((one) => !isForgiven(one));
  }

  /** @param {import("playwright-core").Browser} browser @param {string} origin @param {string} artifacts */
  static async open(browser, origin, artifacts) {
    const context = await browser.newContext({ viewport: WIDE, timezoneId: "Asia/Kolkata", colorScheme: "light" });
    context.setDefaultTimeout(PATIENCE_MS);
    await context.addInitScript(() => {
      window["handledUrl"] = location.href;
      addEventListener("hashchange", ({ newURL }) => (window["handledUrl"] = newURL));
    });
    return new Tab(await context.newPage(), origin, artifacts);
  }

  /** @param {import("playwright-core").Page} page @param {string} origin @param {string} artifacts */
  constructor(page, origin, artifacts) {
    this.page = page;
    this.origin = origin;
    this.artifacts = artifacts;
    page.on("pageerror", (error) => this.noted.push(`thrown: ${error.stack}`));
    page.on(
      "console",
      (line) => line.type() === "error" && this.noted.push(`console: ${line.text()} ${line.location().url}`),
    );
    page.on(
      "request",
      (request) => new URL(request.url()).origin !== origin && this.noted.push(`request: ${request.url()}`),
    );
    page.on("dialog", (dialog) => {
      this.noted.push(`a script has run: ${dialog.message()}`);
      dialog.dismiss();
    });
  }

  /** Chromium logs every answer with an error status, at times late. This forgives such until the next `forget`. */
  forgive(/** @type {RegExp} */ fault) {
    this.forgiven.push(fault);
  }

  forget() {
    [this.noted, this.forgiven] = [[], []];
  }

  async go(page = "", parameters = {}) {
    const response = await this.page.goto(`${this.origin}/#/${page}?${new URLSearchParams(parameters)}`);
    await this.drawn();
    return response;
  }

  /** Waits until the page shows its new address or size. Before that, a locator would find the old content. */
  async drawn() {
    await until("the page to follow its URL", () => this.page.evaluate(() => window["handledUrl"] === location.href));
    await this.page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))));
  }

  async signIn(key) {
    await this.page.getByLabel("API key").fill(key);
    await this.page.keyboard.press("Enter");
  }

  card = (name) => this.page.getByRole("region", { name, exact: true });
  rows = (text) => this.page.locator("tbody tr:not([aria-hidden])").filter({ hasText: text });
  button = (name, within = this.page.locator("body")) => within.getByRole("button", { name, exact: true });

  /** Waits until the text is shown. A blank in it stands for any. @param {string | RegExp} text */
  sees(text, within = this.page.locator("body")) {
    const pattern = typeof text === "string" ? text : new RegExp(text.source.replaceAll(" ", "\\s"));
    return within.filter({ hasText: pattern }).first().waitFor();
  }

  /** Confirms the question, which must have said `warning`, and waits for the outcome. */
  async confirm(warning, verb, outcome) {
    const dialog = this.page.getByRole("dialog");
    await this.sees(warning, dialog);
    const question = await dialog.elementHandle();
    await Promise.all([this.sees(outcome, this.page.locator(".toast")), this.button(verb, dialog).click()]);
    // An earlier action may have left the same outcome on the page.
    await question?.waitForElementState("hidden");
  }

  async download(button = "Download CSV") {
    const [file] = await Promise.all([this.page.waitForEvent("download"), this.button(button).first().click()]);
    return readFileSync(await file.path(), "utf8");
  }

  shoot(name) {
    return this.page.screenshot({ path: join(this.artifacts, `${name}.png`), fullPage: true });
  }

  /** Nothing sticks out of the page, no row has grown, and no text has become an element. */
  async checkLayout(name) {
    await this.drawn();
    const found = await this.page.evaluate(() => ({
      overflow: document.documentElement.scrollWidth - document.documentElement.clientWidth,
      grownRows: [...document.querySelectorAll(".long tbody tr:not([aria-hidden])")].filter(
        (row) => row.clientHeight !== 36,
      ).length,
      injected: document.querySelectorAll("main :is(img:not(.brand img), iframe, script, svg), [href^='javascript']")
        .length,
    }));
    assert.deepEqual(found, { overflow: 0, grownRows: 0, injected: 0 }, `${name}: ${JSON.stringify(found)}`);
  }

  /** @param {string[]} [rules] all by default */
  async checkAccessibility(name, rules) {
    // Evaluating is not subject to the page's policy, which thus stays in force.
    if (!(await this.page.evaluate("'axe' in window"))) await this.page.evaluate(AXE);
    const options = { runOnly: rules, resultTypes: ["violations"], preload: false };
    const violations = await this.page.evaluate(
      `axe.run(${JSON.stringify(options)}).then((result) => result.violations)`,
    );
    const serious = /** @type {import("axe-core").Result[]} */ (violations).filter(
      ({ impact }) => impact === "serious" || impact === "critical",
    );
    assert.deepEqual(
      serious.map(({ id, nodes }) => `${name}: ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
      [],
    );
  }

  /** Checks the page and keeps its picture: light and wide, then dark and narrow. */
  async inspect(name) {
    await until(`${name} to load`, async () => !/Loading…|Searching…/.test(await this.page.innerText("body")));
    await this.checkLayout(name);
    await this.checkAccessibility(name);
    await this.shoot(name);
    await this.page.emulateMedia({ colorScheme: "dark" });
    await this.page.setViewportSize(NARROW);
    await this.checkLayout(`${name}, narrow`);
    await this.checkAccessibility(`${name}, dark`, [
      "color-contrast",
      "link-in-text-block",
      "scrollable-region-focusable",
    ]);
    await this.shoot(`${name}-dark-360`);
    await this.page.emulateMedia({ colorScheme: "light" });
    await this.page.setViewportSize(WIDE);
  }

  /** What the tab holds after a collection of garbage. */
  async weigh() {
    const devtools = await this.page.context().newCDPSession(this.page);
    await devtools.send("HeapProfiler.collectGarbage");
    const [{ usedSize }, { nodes, jsEventListeners }] = [
      await devtools.send("Runtime.getHeapUsage"),
      await devtools.send("Memory.getDOMCounters"),
    ];
    await devtools.detach();
    return { kib: Math.round(usedSize / 1024), nodes, listeners: jsEventListeners };
  }
}
