// Tests the editor as three real processes, with Chromium and with plain Yjs clients.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";
import WebSocket from "ws";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";

const NODES = ["a", "b", "c"];
const FIRST_PORT = 18081;
const hostOf = (node) => `127.0.0.1:${FIRST_PORT + NODES.indexOf(node)}`;

const processes = new Map();
let folder;
let cleanUps;
process.setMaxListeners(50);
process.on("exit", () => processes.forEach((child) => child.kill("SIGKILL")));

async function until(what, probe) {
  for (const end = Date.now() + 120_000; Date.now() < end; await sleep(20)) {
    if (await probe()) return;
  }
  assert.fail(`timed out waiting for ${what}`);
}

const get = (node, path) => fetch(`http://${hostOf(node)}/ordu/${path}`);

async function start(nodes) {
  for (const node of nodes) {
    const env = { ...process.env, EDITOR_PORT: FIRST_PORT, EDITOR_DATA: folder };
    processes.set(node, spawn(process.env.ORDU_EDITOR, [node], { env, stdio: "inherit" }));
  }
  for (const node of nodes) {
    await until(`node ${node}`, () => get(node, "readyz").then((reply) => reply.ok, () => false));
  }
}

function stop(nodes, signal) {
  const running = nodes.map((node) => processes.get(node)).filter((child) => child.kill(signal));
  return Promise.all(running.map((child) => once(child, "exit")));
}

async function ownerOfNotes() {
  let reply;
  await until("the document", async () => (reply = await get("a", "api/entity?kind=document&key=notes")).ok);
  return (await reply.json()).location.node;
}

async function isBalanced() {
  const plans = await Promise.all(NODES.map(async (node) => (await get(node, "api/plan")).json()));
  return plans.every((plan) => plan.moves.length === 0);
}

async function committedRecords() {
  const pages = await Promise.all(NODES.map(async (node) => (await get(node, "metrics")).text()));
  const counts = pages.map((page) => Number(/^ordu_committed_records_total\S* (\S+)/m.exec(page)[1]));
  return counts.reduce((sum, count) => sum + count);
}

/** Connects a client without a browser. `closes` lists how its sockets have ended. */
async function connect(node, name) {
  const doc = new Y.Doc();
  const options = { WebSocketPolyfill: WebSocket, disableBc: true };
  const provider = new WebsocketProvider(`ws://${hostOf(node)}/documents`, "notes", doc, options);
  provider.awareness.setLocalStateField("user", { name, color: "#6b7280" });
  const client = { node, doc, provider, text: doc.getText("text"), closes: [] };
  provider.on("status", ({ status }) => {
    if (status === "connected") provider.ws.on("close", (...end) => client.closes.push(end.join(" ")));
  });
  cleanUps.push(() => (provider.destroy(), doc.destroy()));
  await until(`the connection of ${name}`, () => provider.synced);
  return client;
}

/** Opens the page. `sockets` counts the WebSockets that it has opened. */
async function openWindow(browser, node, name) {
  const page = await (await browser.newContext({ viewport: { width: 640, height: 260 } })).newPage();
  const window = { page, sockets: 0, errors: [] };
  page.on("websocket", () => (window.sockets += 1));
  page.on("pageerror", (error) => window.errors.push(error.stack));
  await page.goto(`http://${hostOf(node)}/?name=${name}`);
  window.users = async () => (await page.locator("#users span").allTextContents()).sort().join();
  window.text = () =>
    page.evaluate(() => {
      const lines = [...document.querySelectorAll(".cm-line")].map((line) => line.cloneNode(true));
      lines.forEach((line) => line.querySelectorAll(".cm-ySelectionCaret").forEach((caret) => caret.remove()));
      return lines.map((line) => line.textContent).join("\n");
    });
  window.shoot = (picture) =>
    process.env.ORDU_PICTURES && page.screenshot({ path: join(process.env.ORDU_PICTURES, `${picture}.png`) });
  return window;
}

async function launch() {
  const browser = await chromium.launch({ executablePath: process.env.ORDU_CHROMIUM });
  cleanUps.push(() => browser.close());
  return browser;
}

beforeEach(async () => {
  folder = mkdtempSync(join(tmpdir(), "editor-"));
  cleanUps = [];
  await start(NODES);
});

afterEach(async () => {
  for (const cleanUp of cleanUps) await cleanUp();
  await stop(NODES, "SIGKILL");
  rmSync(folder, { recursive: true });
});

test("two windows type while the document's node is killed", async () => {
  const first = await connect("a", "First");
  first.text.insert(0, "Agenda\n\n");
  first.provider.awareness.setLocalState(null);
  // A new cluster first rebalances its shards, which can move the document.
  await until("a balanced cluster", isBalanced);
  const owner = await ownerOfNotes();
  const others = NODES.filter((node) => node !== owner);
  const browser = await launch();
  const [ann, bob] = [await openWindow(browser, others[0], "Ann"), await openWindow(browser, others[1], "Bob")];
  const cem = await openWindow(browser, owner, "Cem");
  for (const window of [ann, bob, cem]) {
    await until("all users", async () => (await window.users()) === "Ann,Bob,Cem");
    await until("the text", async () => (await window.text()) === "Agenda\n\n");
  }
  await cem.page.keyboard.press("End");
  await cem.page.keyboard.type(" for Monday");
  await ann.page.keyboard.press("ArrowDown");
  await bob.page.keyboard.press("Control+End");

  const lines = ["1. Kill the node that owns this document.", "2. Keep typing, and lose nothing."];
  const type = (from, to) =>
    Promise.all([ann, bob].map(({ page }, at) => page.keyboard.type(lines[at].slice(from, to), { delay: 50 })));
  await type(0, 16);
  await until("some typing", async () => (await ann.text()).endsWith(lines[1].slice(0, 16)));
  await ann.shoot("before");
  assert.equal(await ownerOfNotes(), owner);
  await Promise.all([type(16), sleep(200).then(() => stop([owner], "SIGKILL"))]);
  const expected = ["Agenda for Monday", ...lines].join("\n");
  for (const window of [ann, bob]) {
    await until("the same text", async () => (await window.text()) === expected);
    await until("the departure", async () => (await window.users()) === "Ann,Bob");
    assert.deepEqual([window.sockets, window.errors], [1, []]);
  }
  await Promise.all([ann.shoot("ann"), bob.shoot("bob")]);

  // A client that stayed connected would bring the text back by itself.
  for (const cleanUp of cleanUps.splice(0)) await cleanUp();
  await stop(NODES, "SIGKILL");
  await start(NODES);
  assert.equal((await connect(owner, "Last")).text.toString(), expected);
});

test("ten clients edit through compactions and a rolling restart", async () => {
  const clients = await Promise.all(Array.from({ length: 10 }, (_, at) => connect(NODES[at % 3], `User ${at}`)));
  // Edits at random places add up to 620 kB of metadata, and a document can have 2 MB.
  const pastes = new Map([[500, 300_000], [1_200, 1_000_000]]);
  let hasRestarted = false;
  const edit = async ({ text }, at) => {
    for (let round = 0; round < 2_000; round++) {
      const paste = at === round % 7 ? pastes.get(round) : undefined;
      text.insert(Math.floor(Math.random() * (text.length + 1)), String(at).repeat(paste ?? 1));
      await sleep(hasRestarted ? 10 : 30);
    }
  };
  const editing = Promise.all(clients.map(edit));
  for (const node of NODES) {
    await sleep(5_000);
    const before = clients.map((client) => client.closes.length);
    await stop([node], "SIGTERM");
    await start([node]);
    await until("the reconnections", () => clients.every((client) => client.provider.synced));
    clients.forEach((client, at) => {
      assert.equal(client.closes.length - before[at], client.node === node ? 1 : 0, client.closes.join());
    });
  }
  hasRestarted = true;
  await editing;
  const length = 20_000 - 2 + 1_300_000;
  await until("all edits", () => clients.every(({ text }) => text.length === length));
  const late = await connect("b", "Late");
  for (const client of clients) {
    assert.ok(client.text.toString() === late.text.toString());
    assert.equal(client.closes.length, 1);
  }

  // Wait until the cleanup after the last compaction has ended.
  await sleep(5_000);
  const before = await committedRecords();
  for (let move = 1; move <= 200; move++) {
    clients.forEach(({ provider }) => provider.awareness.setLocalStateField("move", move));
    await sleep(5);
  }
  const moved = () => [...late.provider.awareness.getStates().values()].filter((state) => state.move === 200);
  await until("the last moves", () => moved().length === 10);
  assert.equal(await committedRecords(), before);
});

test("a bad edit is refused, and harms nobody else", async () => {
  const [writer, reader] = [await connect("a", "Writer"), await connect("b", "Reader")];
  writer.text.insert(0, "x".repeat(1_500_000));
  await until("the text", () => reader.text.length === 1_500_000);

  const update = (bytes) => [0, 1, ...varint(bytes.length), ...bytes];
  const varint = (number) => (number < 128 ? [number] : [128 | (number & 127), ...varint(number >>> 7)]);
  const nested = [1, 1, 7, 0, 8, 1, 1, 120, 1, ...Array(50_000).fill([117, 1]).flat(), 126, 0];
  const messages = [[], [0], update([1, 1]), update(nested), update(varint(400_000_000)), [1, 5, 1, 7, 1, 1, 123]];
  for (const message of messages) {
    const socket = new WebSocket(`ws://${hostOf("c")}/documents/notes`);
    await once(socket, "open");
    socket.send(Uint8Array.from(message));
    const [code, reason] = await once(socket, "close");
    assert.deepEqual([code, /malformed|invalid/.test(reason)], [4400, true], String(reason));
  }

  const window = await openWindow(await launch(), "c", "Paster");
  await until("the text", async () => (await window.text()).startsWith("x"));
  await window.page.keyboard.insertText("y".repeat(600_000));
  await window.page.getByText("Not saved: the document would exceed 2000000 bytes").waitFor();
  await window.shoot("refused");

  writer.text.insert(0, "z");
  await until("the next edit", () => reader.text.length === 1_500_001);
  assert.ok((await connect("c", "Late")).text.toString() === reader.text.toString());
  assert.deepEqual([writer.closes, reader.closes], [[], []]);
});
