// Starts programs and pages, and waits for conditions.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";

/** Only a failing test waits this long. */
const DEADLINE_MS = 90_000;

const programs = new Set();
process.on("exit", () => programs.forEach((program) => program.kill("SIGKILL")));

/** Starts a program of the workspace. Its field `output` contains all that it has printed. */
export function start(name, args, variables = {}) {
  const env = { ...process.env, ...variables };
  const spawned = spawn(join(process.env.ORDU_PROGRAMS, name), args, { env });
  const program = Object.assign(spawned, { output: "" });
  for (const stream of [program.stdout, program.stderr]) {
    stream.on("data", (bytes) => (program.output += bytes));
  }
  programs.add(program);
  program.on("exit", () => programs.delete(program));
  return program;
}

async function stop(program) {
  if (program.kill("SIGKILL")) await once(program, "exit");
}

export function stopAll() {
  return Promise.all([...programs].map(stop));
}

/** Returns the address that a program prints. */
export function addressOf(program) {
  return until("the address of the page", () => {
    assert.equal(program.exitCode, null, program.output);
    return /(http:\/\/\S+)\s/.exec(program.output)?.[1];
  });
}

/** Returns different addresses on loopback that are free at this moment. */
export async function freeAddresses(amount) {
  const servers = Array.from({ length: amount }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

/** Returns the first result of `probe` that is truthy. */
export async function until(what, probe) {
  for (const end = Date.now() + DEADLINE_MS; Date.now() < end; await sleep(50)) {
    const result = await probe();
    if (result) return result;
  }
  assert.fail(`timed out waiting for ${what}`);
}

/** Returns a browser with one page, and the list of its errors and CSP violations. */
export async function launch() {
  const args = ["--disable-gpu", "--disable-quic"];
  const browser = await chromium.launch({ executablePath: process.env.ORDU_CHROMIUM, args });
  const page = await browser.newPage({
    viewport: { width: 1100, height: 720 },
  });
  page.setDefaultTimeout(DEADLINE_MS);
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("console", (message) => {
    // The tests refuse tokens and stop servers, and the browser logs each such request. It also
    // loads the icon again whenever the URL changes.
    const { url } = message.location();
    const isIconOffline = url.endsWith("/icon.svg") && message.text().includes("ERR_CONNECTION");
    if (message.type() === "error" && !url.includes("/api/") && !isIconOffline) {
      errors.push(`${url}: ${message.text()}`);
    }
  });
  return { browser, page, errors };
}

/** Returns a function that waits for an element. Its error has what the page shows instead. */
export function watcher(page) {
  return async (selector, hasText) => {
    try {
      await page.locator(selector, { hasText }).first().waitFor();
    } catch (cause) {
      const texts = await page.locator(selector).allInnerTexts();
      throw new Error(`${selector} shows ${JSON.stringify(texts)}`, { cause });
    }
  };
}
