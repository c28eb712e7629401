// What the operator can do: select, search, and act on the cluster.

import { html, nothing } from "./vendor/lit-html.js";
import { writeAddress } from "./address.js";
import { get, post, setToken } from "./api.js";
import { askToken, confirm, notify } from "./dialogs.js";
import { can, changed, NOTHING_REGISTERED, state } from "./state.js";

/** The interval between two requests of one kind. A request for details reads all children. */
const DETAIL_INTERVAL_MS = 700;
const NAMES_INTERVAL_MS = 200;
const NAMES_MAX = 20;
const ROWS_PER_PAGE = 50;
const STORY_EVENTS_MAX = 100;
const ID_DIGITS = 32;

/** These actions can lose the state of a child. */
const DESTRUCTIVE = ["evict", "restart", "terminate"];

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

/** Returns the details of a child, or else its `past` events. */
function readChild(start) {
  // The command line prints only the start of an id.
  const ids = start.length < ID_DIGITS ? state.cluster?.children.keys() : null;
  const id = ids?.find((whole) => whole.startsWith(start)) ?? start;
  return get("child", { id }).catch(async (error) => {
    if (error.code !== "not_found") throw error;
    return { past: await get("events", { child: id, limit: STORY_EVENTS_MAX }) };
  });
}

async function loadDetail() {
  const { selected } = state;
  if (!selected || selected.member) return;
  const request = ++detailRequests;
  const reading = selected.list
    ? get(selected.list, { ...selected.parameters, limit: ROWS_PER_PAGE })
    : readChild(selected.child);
  const detail = await reading.catch((error) => ({ error: error.message }));
  if (request === detailRequests && selected === state.selected) changed({ detail });
}

export const refreshDetail = coalesce(loadDetail, DETAIL_INTERVAL_MS);

let opener = null;

/** Shows a child, a member or a list, and moves the focus there. `null` returns the focus. */
export function select(selected) {
  if (!document.activeElement.closest("#panel")) opener = document.activeElement;
  changed({ selected, detail: null });
  writeAddress(true);
  loadDetail();
  requestAnimationFrame(() => {
    const canReturn = !selected && opener?.isConnected && opener !== document.body;
    (canReturn ? opener : document.getElementById("panel-title")).focus();
  });
}

/** Returns the first `names` or `groups` with a prefix in each scope, and where there are more. */
async function readPrefix(list, parameter, scopes, prefix) {
  const readScope = async (scope) => {
    const parameters = { [parameter]: scope, prefix };
    const page = await get(list, { ...parameters, limit: NAMES_MAX }).catch(() => ({ [list]: [] }));
    const text = `List all such ${list}${scope === "default" ? "" : ` in ${scope}`}`;
    return { entries: page[list], more: page.next ? [[text, { list, parameters }]] : [] };
  };
  const pages = await Promise.all(scopes.map(readScope));
  return [pages.flatMap((page) => page.entries), pages.flatMap((page) => page.more)];
}

const findRegistered = coalesce(async () => {
  const prefix = state.query.trim();
  if (!prefix || !state.cluster) return;
  const [[names, moreNames], [groups, moreGroups], past] = await Promise.all([
    readPrefix("names", "registry", state.cluster.registries, prefix),
    readPrefix("groups", "namespace", state.cluster.group_namespaces, prefix),
    get("events", { name: prefix, limit: 1 }).catch(() => ({ events: [] })),
  ]);
  const story = past.events[0] ?? null;
  const registered = { names, groups, more: [...moreNames, ...moreGroups], story };
  if (prefix === state.query.trim()) changed({ registered });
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

/** Shows a selection or a page of a search, and loads what it needs. */
export function showPanel({ selected = null, query, page = 1 }) {
  changed({ selected, detail: null, query, page });
  changed({ registered: NOTHING_REGISTERED, found: { entities: [] } });
  loadDetail();
  findEntities();
  findRegistered();
}

export function search(query) {
  showPanel({ query });
  writeAddress(true);
}

/** Like `search`, but all keys of one search are a single step for Back. */
export function type(query) {
  const isStep = Boolean(state.selected) || !state.query;
  showPanel({ query });
  writeAddress(isStep);
}

export function turnResults(page) {
  changed({ page });
  writeAddress(true);
  document.getElementById("panel-title").focus();
}

/** The page loads again, so that it shows nothing that only the previous token may see. */
export async function changeToken() {
  const token = await askToken({ canCancel: true });
  if (token === null) return;
  setToken(token);
  location.reload();
}

/** Returns a button that asks before it acts, if the client may use the action. */
export function actionButton(body, verb, subject, text) {
  if (!can(body.action)) return nothing;
  const isDestructive = DESTRUCTIVE.includes(body.action);
  const ask = () => act(body, { title: `${verb} ${subject}?`, text, verb, isDestructive });
  return html`<button type="button" class=${isDestructive ? "danger" : nothing} @click=${ask}>
    ${verb}</button>`;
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
