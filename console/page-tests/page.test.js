// Tests the page against real programs. The tests of one program share a page, and run in order.

import assert from "node:assert/strict";
import { after, afterEach, before, describe, test } from "node:test";
import { addressOf, freeAddresses, launch, start, stopAll, until, watcher } from "./harness.js";

const TOKEN = "a-token+for/the-page";
const { browser, page, errors } = await launch();
const sees = watcher(page);

after(() => Promise.all([browser.close(), stopAll()]));
afterEach(() => assert.deepEqual(errors.splice(0), []));

const button = (name, within = page) => within.getByRole("button", { name, exact: true });
const link = (name, within = page) => within.getByRole("link", { name, exact: true });
const member = (id) => page.locator(`.member[data-node="${id}"]`);
const focuses = (selector, hasText) => sees(`${selector}:focus`, hasText);
const shows = (id, word) => sees(`.member[data-node="${id}"][aria-label*="${word}"]`);

async function press(...keys) {
  for (const key of keys) await page.keyboard.press(key);
}

/** Presses a button of the panel, and agrees in the dialog. */
async function act(verb) {
  await button(verb, page.locator("#panel")).press("Enter");
  await button(verb, page.locator("#confirm")).press("Enter");
}

async function open(id) {
  await member(id).press("Enter");
  await focuses("#panel-title", id);
}

/** Returns the number of painted pixels of the resting dots within a member. */
function ink(id) {
  return member(id).evaluate(({ offsetLeft, offsetTop, offsetWidth }) => {
    const context = document.getElementById("resting").getContext("2d");
    const { data } = context.getImageData(offsetLeft, offsetTop, offsetWidth, offsetWidth);
    return data.filter((value, index) => index % 4 === 3 && value > 0).length;
  });
}

describe("live", () => {
  let url, startA, nodeB;

  before(async () => {
    const [peersA, peersB, consoleA, consoleB] = await freeAddresses(4);
    const shared = { SHOP_TOKEN: TOKEN };
    const service = (variables) => start("examples/service", [], { ...shared, ...variables });
    startA = () => service({ SHOP_NODE: "a", SHOP_LISTEN: peersA, SHOP_CONSOLE: consoleA });
    startA();
    url = `http://${consoleA}/`;
    await until("the console", () => fetch(`${url}readyz`).then(({ ok }) => ok, () => false));
    const addresses = { SHOP_LISTEN: peersB, SHOP_CONSOLE: consoleB, SHOP_SEEDS: peersA };
    nodeB = service({ SHOP_NODE: "b", ...addresses });
  });
  after(stopAll);

  test("a wrong token leaves the address, and the page asks for another", async () => {
    await page.goto(`${url}#token=wrong`);
    await sees("#login[open]", "The token is wrong");
    assert.equal(page.url(), url);
    await page.keyboard.type(`${TOKEN}\n`);
    await shows("a", "alive");
    await shows("b", "alive");
    await until("two links", async () => (await page.locator("g.link.open").count()) === 2);
  });

  test("the keyboard finds a child, and restarts it only after a confirmation", async () => {
    await press("/");
    await page.keyboard.type("cart/0");
    await sees(".results button", /cart\/0\s+on /);
    await press("Enter");
    await focuses(".results button");
    await press("Enter");
    await focuses("#panel-title", "cart/0");
    await sees("#panel pre", /"items": \d+/);
    await sees("#panel", /The child runs on [ab]\.[^]*Mailbox\s*\d+ message[^]*Candidates/);

    const actions = [];
    page.on("request", (sent) => sent.url().endsWith("/action") && actions.push(sent));
    await press("Tab", "Tab", "Enter");
    await focuses("#confirm button", "Cancel");
    await press("Enter");
    await focuses("#panel button", "Restart");
    await press("Enter");
    await focuses("#confirm button", "Cancel");
    await press("Tab", "Enter");
    await sees("#panel .events", /restart/);
    assert.equal(actions.length, 1);
  });

  test("a question that follows a cancelled one waits for its own answer", async () => {
    const agrees = await page.evaluate(async () => {
      const main = document.querySelector("script[src]").src;
      const { confirm } = await import(new URL("dialogs.js", main));
      const dialog = document.getElementById("confirm");
      const question = { title: "Restart?", text: "", verb: "Restart" };
      confirm(question);
      dialog.close();
      const answer = confirm(question);
      await new Promise((resolve) => dialog.addEventListener("close", resolve, { once: true }));
      dialog.querySelector(".primary").click();
      return answer;
    });
    assert.equal(agrees, true);
  });

  test("markup in names and states stays text", async (t) => {
    t.after(() => page.unrouteAll({ behavior: "wait" }));
    const markup = "<img src=x><b id=injected>";
    await page.route("**/api/child?*", async (route) => {
      const json = await (await route.fetch()).json();
      Object.assign(json, { state: markup, state_note: null, sentences: [markup] });
      await route.fulfill({ json });
    });
    await sees("#panel pre", markup);
    assert.equal(await page.locator("#panel img, #injected").count(), 0);
  });

  test("the page fits a phone, and follows the colour scheme", async () => {
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const [light, wide] = [await background(), page.viewportSize()];
    await page.emulateMedia({ colorScheme: "dark" });
    await page.setViewportSize({ width: 360, height: 700 });
    await page.waitForFunction(() => document.documentElement.scrollWidth <= 360);
    assert.notEqual(await background(), light);
    await page.setViewportSize(wide);
    await press("Escape", "Escape");
    await sees("#panel-title", "Cluster");
  });

  test("a drain moves the dots to the other member", async () => {
    await until("dots on a", () => ink("a"));
    await open("a");
    await act("Drain");
    await shows("a", "drained");
    await until("dots only on b", async () => (await ink("a")) === 0 && (await ink("b")) > 0);
    await sees("#timeline", /moved from a to b/);
  });

  test("moves pause and resume", async () => {
    await press("Escape");
    await act("Pause moves");
    await sees("#panel .badge", "moves paused");
    await act("Resume moves");
    await button("Pause moves").waitFor();
  });

  test("a dead member is evicted", async () => {
    nodeB.kill("SIGKILL");
    await button("node b", page.locator(".alert", { hasText: "Members are down" })).click();
    await sees("#panel .danger", "Evict");
    await act("Evict");
    await member("b").waitFor({ state: "detached" });
    await press("Escape");
  });

  test("the page says that it is stale, and reconnects", async () => {
    await stopAll();
    await sees(".stale #health", /Reconnecting.*This is the cluster at/);
    await sees("#panel", /Unknown since \d{4}-/);
    startA();
    await sees("body:not(.stale) #panel", /1 of 1\s+members up/);
    await sees("#notice", "Node a has restarted");
  });
});

describe("entities", () => {
  const sheet = page.locator("#sheet");
  const editor = page.locator("#editor");
  const question = page.locator("#confirm");
  const attention = sheet.getByRole("list", { name: "Needs attention" });
  const field = editor.getByLabel("JSON", { exact: true });
  let program, url;

  async function call(key, method, body) {
    const query = new URLSearchParams({ kind: "order", key, method });
    const headers = { "content-type": "application/json" };
    const options = { method: "POST", headers, body: JSON.stringify(body) };
    assert.ok((await fetch(`${url}api/call?${query}`, options)).ok);
  }

  async function submit(verb, json) {
    await field.fill(json);
    await button(verb, editor).click();
  }

  async function agree(verb, confirmation = verb) {
    await button(verb, sheet).click();
    await button(confirmation, question).click();
  }

  async function openEditor() {
    await button("Edit state").click();
    await field.waitFor();
    return field.inputValue();
  }

  before(async () => {
    program = start("examples/orders", []);
    url = await addressOf(program);
    await page.goto(url);
  });
  after(stopAll);

  test("the page opens on what is failing or old, also on a phone", async () => {
    await sees("#panel", /0 children/);
    await sees(".rows li", /order 3\s+old\s+job "charge"/);
    await sees(".rows li", /order 7\s+failing[^]*not "EURO"/);
    await sees(".rows li", /stock lamp\s+failing[^]*see order 12/);
    const wide = page.viewportSize();
    await page.setViewportSize({ width: 360, height: 700 });
    assert.ok(await sheet.evaluate(({ scrollWidth, clientWidth }) => scrollWidth <= clientWidth));
    await page.setViewportSize(wide);
  });

  test("an alert is short, and links to its entity", async () => {
    const alert = page.locator("#health .alert.error");
    assert.match(await alert.innerText(), /^Stored calls are stuck\s+\w+ \w+\s+show all\s*$/);
    const subject = alert.getByRole("link").first();
    const name = await subject.innerText();
    await subject.click();
    await focuses("#sheet-title", name);
    await page.goBack();
    await focuses("#sheet-title", "Entities");
  });

  test("a bulk restart frees the hanging order, and names the request that fails", async (t) => {
    t.after(() => page.unrouteAll({ behavior: "wait" }));
    await page.route("**/api/repair?kind=stock*", (route) => route.abort());
    await page.getByLabel("Select order 3").check();
    await page.getByLabel("Select stock lamp").check();
    await agree("Restart");
    await sees("#result[open]", /1 of 2 succeeded\s+stock lamp\s*the console does not respond/);
    await button("Close", page.locator("#result")).click();
    await page.goto(`${url}#kind=order&key=3`);
    await sees("#sheet pre", '"status": "Paid"');
  });

  test("the URL of a waiting order leads to the entity that fails", async () => {
    await page.goto(`${url}#kind=order&key=12`);
    await page.reload();
    await link("stock lamp", sheet.getByRole("list", { name: "Stored calls" })).click();
    await sees(".rows .error", "the stock is locked");
    // The pause keeps the next retry from taking the message away before its restart.
    await agree("Pause stored calls", "Pause");
    await button("Resume stored calls").waitFor();
    await button("Call unlock").click();
    await submit("Call", "{}");
    await sees("#editor pre", "null");
    await button("Close", editor).click();
    await agree("Restart message");
    await agree("Resume stored calls", "Resume");
    await page.goBack();
    await sees("#sheet pre", '"status": "Paid"');
  });

  test("the kinds lead to the order whose payment fails", async () => {
    await link("Entities").click();
    await link("order", sheet.getByRole("table", { name: "Kinds" })).click();
    await sees("#sheet", "place(customer: String, item: String, cents: u64, currency: String)");
    // The response waits, so the page first draws a sheet without content.
    const afterFocus = (route) => focuses("#sheet-title", "order 7").then(() => route.continue());
    await page.route("**/api/entity?*", afterFocus);
    await link("order 7", attention).click();
    await sees("#sheet .rows", /charge[^]*but not "EURO"/);
    await sees("#sheet .steps", /step invoice\s+done\s+"invoice 7"/);
    await focuses("#sheet-title", "order 7");
    await page.unrouteAll({ behavior: "wait" });
    await button("Restart job", sheet).waitFor();
  });

  test("stored calls are paused, corrected, restarted and resumed", async () => {
    await button("Pause stored calls", sheet).click();
    await button("Pause", question).click();
    await sees("#sheet .rows", /job charge[^]*paused/);
    await button("Correct job", sheet).click();
    const json = await field.inputValue();
    await submit("Correct job", "7");
    await sees("#editor .error", "invalid arguments");
    await submit("Correct job", json);
    await sees("#notice", 'corrected the job "charge"');
    assert.ok(await page.locator("#timeline").isHidden(), "the page is about its entity alone");
    await button("Restart job", sheet).click();
    await button("Restart job", question).click();
    await sees("#notice", 'restarted the job "charge"');
    await button("Resume stored calls", sheet).click();
    await button("Resume", question).click();
    await sees("#sheet .rows", /job charge[^]*backing off/);
    assert.match(program.output, /the change is made operation="pause stored calls".*key="7"/);
  });

  test("a bad or stale edit says why, and keeps its text", async () => {
    const json = await openEditor();
    await submit("Save", json.slice(0, -3));
    await sees("#editor .error", "at line");
    await submit("Save", json.replace("3150", '"many"'));
    await sees("#editor .error", "cents");
    await call("7", "note", { text: "the customer has called" });
    await submit("Save", json.replace("EURO", "USD"));
    await sees("#editor .error", "has changed since you read it");
    assert.match(await field.inputValue(), /USD/);
    await button("Close", editor).click();
  });

  test("the corrected order finishes, and its history has the repair", async () => {
    await submit("Save", (await openEditor()).replace("EURO", "EUR"));
    await button("Correct job", sheet).click();
    await submit("Correct job", '{"currency": "EUR"}');
    await sees("#sheet pre", '"status": "Paid"');
    await sees("#sheet table", "has called");
    await sees(".history .operator", /operator \w+ edited the entity[^]*currency "EURO" → "EUR"/);
    await sees("#health", "The cluster reports no problems");
    const timeline = page.locator("#timeline", { hasText: "replaced the state of order 7" });
    await timeline.waitFor({ state: "attached" });
    assert.match(program.output, /ordu::audit: the change is made operation="replace".*key="7"/);
    assert.doesNotMatch(program.output, /has called|many/);
  });

  test("a call shows its reply, and a timer goes after a confirmation", async () => {
    await button("Call price").click();
    await submit("Call", "{}");
    await sees("#editor pre", /3150,\s+"EUR"/);
    await button("Close", editor).click();
    await button("Discard timer", sheet).click();
    await button("Discard timer", page.locator("#confirm")).click();
    await sheet.getByRole("list", { name: "Stored calls" }).waitFor({ state: "detached" });
  });

  test("the search finds a key, and markup in keys and states stays text", async () => {
    const markup = "</textarea><img src=x><b id=injected>&a/b";
    await call(markup, "place", { customer: markup, item: "pen", cents: 1, currency: markup });
    await call(markup, "note", { text: markup });
    await call(markup, "pay", {});
    await page.getByRole("searchbox").fill(markup);
    await link(`order ${markup}`, page.locator("#panel")).click();
    await focuses("#sheet-title", markup);
    await page.reload();
    for (const part of ["#sheet pre", "#sheet td", "#sheet .error", ".history", "#health"]) {
      await sees(part, markup);
    }
    assert.ok((await openEditor()).includes(markup));
    assert.equal(await page.locator("main img, dialog img, #injected").count(), 0);
    await button("Close", editor).click();
  });

  test("the histories tell two cancelled orders apart, and link to the stock", async () => {
    await page.goto(`${url}#kind=order&key=18`);
    await sees(".history", /cancel\(reason: "[^]*after 1 attempt[^]*→ "Cancelled"/);
    assert.doesNotMatch(await page.locator(".history").innerText(), /step pay|refund/);
    await page.goto(`${url}#kind=order&key=17`);
    const story = /after 3 attempts[^]*bank is busy[^]*step pay\s+done\s+"PAY-[^]*refunded\(/;
    await sees(".history", story);
    await link("stock book-17", page.locator(".history")).first().click();
    await sees(".history", /reserve\(\)\s+by\s+message of order 17/);
  });

  async function filter(name, value) {
    const form = page.getByRole("form", { name: "Filter by a field" });
    await form.getByLabel("Field").fill(name);
    await form.getByLabel("Value").pressSequentially(`${value}\n`);
  }

  test("a filter is a part of the URL, and a misspelt field is an error", async () => {
    await page.goto(`${url}#kind=order`);
    await sees(".grid th", "customer");
    await filter("state", "a/b");
    await sees("#sheet .problem", 'No entity has a field "state"');
    await link("Remove: state is a/b").click();
    await filter("status", "open");
    await sees("#sheet .problem", 'No entity has "status=open"');
    await link("Remove: status is open").click();
    await filter("status", "Open");
    await sees("#sheet", "Found 4 of 21 entities");
    await page.reload();
    await sees(".grid tr", /10\s+customer-10\s*book-10\s*4500\s*EUR\s*Open/);
    const [file] = await Promise.all([page.waitForEvent("download"), button("Export").click()]);
    assert.equal(file.suggestedFilename(), "order.jsonl");
    await sees("#notice", "exported 4 entities");
  });

  test("a cancelled scan offers no repair", async (t) => {
    t.after(() => page.unrouteAll({ behavior: "ignoreErrors" }));
    await page.route("**/api/list?*", () => {});
    await button("Scan again").click();
    await button("Cancel scan").click();
    await sees("#sheet", "Incomplete");
    assert.equal(await button("Call a method of these").count(), 0);
  });

  test("a run that has lost a reply is resumed, and calls each order once", async (t) => {
    t.after(() => page.unrouteAll({ behavior: "wait" }));
    const dialog = page.locator("#run");
    const loseReply = (route) => route.fetch().then(() => route.abort());
    await page.route("**/api/call?kind=order&key=10&*", loseReply, { times: 1 });
    await button("Scan again").click();
    await button("Call a method of these").click();
    await dialog.getByLabel("Method").selectOption("discount");
    await button("Preview", dialog).click();
    await sees("#run .error", "percent");
    await dialog.getByLabel("Arguments").fill('{"percent": 10}');
    await button("Preview", dialog).click();
    await sees("#run", /order 5, 10, 15, 20[^]*discount@\d+/);
    await button("Begin", dialog).click();
    await sees("#run", /3 of 4 succeeded[^]*order 10\s*the console does not respond/);
    await page.reload();
    await button("Call a method of these").click();
    await sees("#run", "This resumes an earlier run");
    await button("Preview", dialog).click();
    await button("Begin", dialog).click();
    await sees("#run", "4 of 4 succeeded");
    await button("Close", dialog).click();
    await sees(".grid tr", /book-10\s*450\s*EUR/);
    await link("10", page.locator(".grid")).click();
    await sees("#sheet pre", '"cents": 450,');
    await sees(".history .operator", /discount\(percent: 10\)[^]*discount@\d+[^]*4500 → 450/);
  });

  test("a deleted entity is gone, and the ring returns", async () => {
    await page.getByRole("searchbox").fill("order 3");
    await link("order 3", page.locator("#panel")).click();
    await button("Delete", sheet).click();
    await question.locator(".danger", { hasText: "Delete" }).click();
    await sees("#sheet", "order 3 has no stored state");
    await press("Escape");
    await focuses("#sheet-title", "Entities");
    await link("Cluster").click();
    await shows("a", "128 shards");
    await until("dots on a", () => ink("a"));
  });
});
