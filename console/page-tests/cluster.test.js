// @ts-check
// Tests what the page tells of other nodes. Three real processes form the cluster.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { shortNames } from "../page/labels.js";
import { freeAddresses, launch, start, stopAll, until, watcher } from "./harness.js";

const CARTS = 120;
const { browser, page, errors } = await launch();
const sees = watcher(page);
const panel = page.locator("#panel");
const [a, b, c] = ["a", "b", "c"].map((name) => `shop-${name}.shop.production.svc.cluster.local`);

/** @type {Map<string, ReturnType<typeof start>>} */
const nodes = new Map();
/** The consoles of `a` and `c`. The node `b` serves none. */
let urlOfA = "";
let urlOfC = "";

const button = (/** @type {string | RegExp} */ name, within = panel) =>
  within.getByRole("button", { name, exact: true });

/**
 * Waits until a node has answered `count` times.
 * @param {string} name
 * @param {number} count
 */
async function answers(name, count) {
  const lines = () => nodes.get(name)?.output.match(/^(done|failed.*)$/gm) ?? [];
  await until(`an answer of ${name}`, () => {
    assert.equal(nodes.get(name)?.exitCode, null, nodes.get(name)?.output ?? name);
    return lines().length >= count;
  });
  assert.equal(lines()[count - 1], "done");
}

/** @type {Map<string, number>} */
const requests = new Map();

/**
 * @param {string} name
 * @param {string} command
 */
async function tell(name, command) {
  const count = (requests.get(name) ?? 1) + 1;
  requests.set(name, count);
  nodes.get(name)?.stdin.write(`${command}\n`);
  await answers(name, count);
}

/**
 * @param {string} verb
 * @param {RegExp} warning What the dialog must say.
 */
async function act(verb, warning) {
  await button(verb).click();
  await sees("#confirm[open]", warning);
  await button(verb, page.locator("#confirm")).click();
}

const search = (/** @type {string} */ query) => page.getByRole("searchbox").fill(query);

before(async () => {
  const [seed, peersB, peersC, consoleA, consoleC] = await freeAddresses(5);
  const settings = [[a, seed, seed, consoleA], [b, peersB, seed], [c, peersC, seed, consoleC]];
  for (const args of settings) {
    nodes.set(args[0], start("examples/page-node", args));
    await answers(args[0], 1);
  }
  [urlOfA, urlOfC] = [`http://${consoleA}/`, `http://${consoleC}/`];
  await tell(a, "converge");
  await tell(a, `carts ${CARTS}`);
  await page.goto(`${urlOfA}#token=token-of-an-operator`);
});
after(() => Promise.all([browser.close(), stopAll()]));
afterEach(() => assert.deepEqual(errors.splice(0), []));

test("long host names get labels that differ", async () => {
  await sees(".member .name", "shop-c");
  const labels = await page.locator(".member .name b").allInnerTexts();
  assert.equal(new Set(labels).size, 3, labels.join());
  const hosts = ["ip-10-0-1-7.eu.internal", "ip-10-0-1-71.eu.internal", "ip-10-0-1-7.us.internal"];
  assert.equal(new Set(shortNames(hosts, 6)).size, 3);
});

test("a search has pages, and its URL survives a reload and Back", async () => {
  await search("cart/");
  await sees("#panel", `${CARTS} results`);
  await button("Next page").click();
  await page.reload();
  await sees("#panel", /cart\/50\b[^]*Page 2 of 3/);
  await button(/^cart\/57 /).click();
  await page.reload();
  await sees("#panel-title", "cart/57");
  await page.goBack();
  await sees("#panel", "Page 2 of 3");
});

test("a registered name and a group lead to their child, which moves with its state", async () => {
  await search("owner/107");
  await sees("#panel-title", /^1 result$/);
  await button("cart/107").click();
  await sees("#panel dl", /Names\s*owner\/107/);
  await button("shelf/7").click();
  await sees("#panel", /Group shelf\/7[^]*2 members/);
  await button("cart/7").click();
  await act("Move", /keeps its state/);
  await sees("#panel .events", /moved from \S+ to \S+, because of a request/);
  await sees("#panel pre", '"items": 1');
});

test("a restart says what it loses, and another console names the operator", async () => {
  await act("Restart", /in memory is lost/);
  await sees("#panel pre", '"items": 0');
  await page.goto(`${urlOfC}${new URL(page.url()).hash}&token=token-of-a-reader`);
  await sees("#panel .events", "was told to restart by olga");
});

test("a reader is told so, and a token of the wrong sort can be replaced", async () => {
  await sees("#access", "support, read-only");
  assert.equal(await button("Terminate").count(), 0);
  await button("Change token", page.locator("header")).click();
  await page.getByLabel("Token", { exact: true }).pressSequentially("token-of-a-caller\n");
  await sees("#login[open]", "may only call entities");
  await page.getByLabel("Token", { exact: true }).pressSequentially("token-of-an-operator\n");
  await sees("#access", "olga");
  await button("Terminate").waitFor();
});

test("a child that fails elsewhere shows its error, holds up a drain, and is ended", async () => {
  const name = `poller/${"x".repeat(500)}`;
  await tell(b, `poller ${name}`);
  await tell(b, "break");
  await page.goto(`${urlOfA}#node=${b}`);
  await act("Drain", /with their states/);
  await button(`children on ${b}`, page.locator("#health")).click();
  await sees("#panel-title", /^1 result$/);
  await page.goBack();
  await act("Uncordon", /a drain stops/);

  await search("poller");
  await button(/^poller/).click();
  await act("Restart", /from its arguments/);
  await sees("#notice", "the database refuses <b id=injected>this</b> password");
  await button("Close", page.locator("#notice")).click();
  await search("state:failing");
  await button(/^poller.* failing/).click();
  await sees(".last-failure", /failed to start on shop-b.*the database refuses/);
  assert.equal(await page.locator("#injected").count(), 0);

  await act("Terminate", /ends on all nodes/);
  await sees("#panel", /The child has ended[^]*the database refuses[^]*told to end by olga/);
  await page.reload();
  await sees("#panel-title", /^poller\/x+…x+$/);
});

test("the duplicates and losses of a partition show after the heal", async () => {
  await page.goto(urlOfA);
  await sees("#health", "The cluster reports no problems");
  await Promise.all([tell(b, `cut ${a} ${c}`), tell(a, `cut ${b}`), tell(c, `cut ${b}`)]);
  await sees("#timeline .gap", `events may be missing: ${b}`);
  // Each side confirms a write to each cart, so both run all carts.
  await tell(b, `carts ${CARTS}`);
  await tell(a, `carts ${CARTS}`);
  await Promise.all([a, b, c].map((name) => tell(name, "heal")));

  await sees("#panel .figures", new RegExp(`${CARTS}\\s+duplicates\\s+${CARTS}\\s+losses`));
  await sees("#timeline", `to ${b}`);
  await button("show all", page.locator(".alert", { hasText: "States were lost" })).click();
  await sees("#panel", `${CARTS} events`);
  await button("Next page").click();
  await button("First page").waitFor();
  await button(/ran twice/).first().click();
  await sees("#panel .events", /ran twice; the process on \S+ survived, and the state from/);

  const entry = button(/^\d+ children ran twice/, page.locator("#timeline")).first();
  const amount = Number.parseInt(await entry.innerText());
  await entry.click();
  await page.goto(`${urlOfC}${new URL(page.url()).hash}`);
  await sees("#panel", `${amount} events`);
});

test("a leave does not read like a kill", async () => {
  await search("cart/119");
  await button(/^cart\/119 /).click();
  await panel.getByLabel("Member to move to").selectOption(b);
  await act("Move", /keeps its state/);
  await sees("#notice", `moved cart/119 to ${b}`);
  await tell(b, "leave");
  await sees("#timeline", `${b} left the cluster in good order`);
  await sees("#timeline", `because ${b} left the cluster`);
});
