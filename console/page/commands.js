// What the operator can do: select, search, and act on the cluster.

import { get, post } from "./api.js";
import { confirm, notify } from "./dialogs.js";
import { changed, state } from "./state.js";

/** The interval between two requests of one kind. A request for details reads all children. */
const DETAIL_INTERVAL_MS = 700;
const NAMES_INTERVAL_MS = 200;
const NAMES_MAX = 20;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Returns a function that runs `task`. Calls during a run or just after it cause one more run. */
export function coalesce(task, intervalMs) {
  let isRunning = false;
  let isWanted = false;
  return async () => {
    isWanted = true;
    if (isRunning) return;
    isRunning = true;
    while (isWanted) {
      isWanted = false;
      await task();
      await sleep(intervalMs);
    }
    isRunning = false;
  };
}

let detailRequests = 0;

async function loadDetail() {
  const { selected } = state;
  if (!selected || selected.member) return;
  const id = selected.child;
  const request = ++detailRequests;
  const read = (path, query) => get(path, query).catch((error) => ({ error: error.message }));
  let detail = { error: "This child does not exist at this moment" };
  if (state.cluster.children.has(id)) detail = await read("child", { id });
  if (request === detailRequests && selected === state.selected) changed({ detail });
}

export const refreshDetail = coalesce(loadDetail, DETAIL_INTERVAL_MS);

let opener = null;

/** Shows a child or a member, and moves the focus there. `null` returns the focus. */
export function select(selected) {
  if (!document.activeElement.closest("#panel")) opener = document.activeElement;
  changed({ selected, detail: null });
  loadDetail();
  requestAnimationFrame(() => {
    const canReturn = !selected && opener?.isConnected && opener !== document.body;
    (canReturn ? opener : document.getElementById("panel-title")).focus();
  });
}

const loadNames = coalesce(async () => {
  const prefix = state.query.trim();
  if (!prefix || !state.cluster) return;
  const pages = state.cluster.registries.map((registry) =>
    get("names", { registry, prefix, limit: NAMES_MAX }).catch(() => ({ names: [] })),
  );
  const names = (await Promise.all(pages)).flatMap((page) => page.names);
  if (prefix === state.query.trim()) changed({ names });
}, NAMES_INTERVAL_MS);

/** Takes the query as a key, and also as a kind and a key. */
const findEntities = coalesce(async () => {
  const query = state.query.trim();
  const kinds = state.cluster?.entities.kinds ?? [];
  if (!query || kinds.length === 0) return;
  const find = async (key) => (await get("find", { key })).map((kind) => ({ kind, key }));
  const [, first, rest] = /^(.+?)[ /](.+)$/.exec(query) ?? [];
  const searches = [find(query)];
  if (kinds.some(({ name }) => name === first)) {
    searches.push(find(rest).then((all) => all.filter(({ kind }) => kind === first)));
  }
  const found = await Promise.all(searches).then(
    (lists) => ({ entities: lists.flat() }),
    (error) => ({ entities: [], error: `Entities were not searched: ${error.message}` }),
  );
  if (query === state.query.trim()) changed({ found });
}, NAMES_INTERVAL_MS);

export function search(query) {
  changed({ query, names: [], found: { entities: [] }, selected: null });
  findEntities();
  loadNames();
}

/** Sends a request, and reports its failure. Returns the outcome, or `null`. */
async function request(path, body) {
  try {
    return await post(path, body);
  } catch (error) {
    notify(error.message, true);
    return null;
  }
}

/** Asks `question`, and then carries out the action. */
export async function act(action, question) {
  if (!(await confirm(question))) return;
  const outcome = await request("action", action);
  if (outcome) notify(outcome.text);
}
