// Loads the sheet, which covers the ring with all kinds, one kind or one entity.

import { get } from "./api.js";
import { coalesce } from "./commands.js";
import { changed, showsSheet, state } from "./state.js";

const INTERVAL_MS = 900;
const LISTED_MAX = 8;
const ROWS_PER_PAGE = 20;
const PREVIEWED_JOBS = 5;
const PREVIEWED_STEPS = 10;
const CHOSEN_STEPS = 500;
const FILTERS = ["where", "changed_since", "changed_before"];

/** How many of the last entries of a history are shown at first, and on request. */
export const HISTORY_ENTRIES = { first: 30, most: 1_000 };

const read = (path, query) => get(path, query).catch((error) => ({ error: error.message }));

async function readKinds() {
  return { kinds: await get("kinds", {}).catch(() => undefined) };
}

async function readKind({ kind }) {
  const [kinds, backlog] = await Promise.all([
    get("kinds", {}).catch(() => []),
    read("backlog", { kind, limit: LISTED_MAX }),
  ]);
  return { kind: kinds.find(({ name }) => name === kind), backlog };
}

async function readEntity(sheet) {
  const entity = await read("entity", { kind: sheet.kind, key: sheet.key });
  const [rows, steps, history] = await Promise.all([
    readRows(sheet, entity.collections ?? []),
    readSteps(sheet, entity.calls ?? []),
    readHistory(sheet, entity),
  ]);
  return { entity, rows, steps, history };
}

function readHistory({ kind, key, hasWholeHistory }, entity) {
  const limit = hasWholeHistory ? HISTORY_ENTRIES.most : HISTORY_ENTRIES.first;
  return entity.history > 0 ? read("history", { kind, key, limit }) : {};
}

/** Returns a few steps of the first jobs, and many of the chosen `job`, by the id of each call. */
async function readSteps({ kind, key, job }, calls) {
  const jobs = calls.filter(({ has_steps }) => has_steps);
  const shown = jobs.filter(({ id }, index) => index < PREVIEWED_JOBS || id === job);
  const readJob = async ({ id }) => {
    const last = id === job ? CHOSEN_STEPS : PREVIEWED_STEPS;
    return [id, await read("steps", { kind, key, id, last })];
  };
  return new Map(await Promise.all(shown.map(readJob)));
}

/** Without a choice of the operator, it reads the start of the first map, or the end of a log. */
async function readRows({ kind, key, rows: choice = {} }, all) {
  const collection = all.find(({ path }) => path === choice.path) ?? all[0];
  if (!collection) return undefined;
  const follows = collection.is_log && choice.after === undefined;
  const page = follows
    ? { last: ROWS_PER_PAGE }
    : { after: choice.after ?? "", limit: ROWS_PER_PAGE };
  const rows = await read("rows", { kind, key, path: collection.path, ...page });
  return { ...rows, collection, follows };
}

let requests = 0;
let shown = 0;

export async function loadSheet() {
  const { sheet } = state;
  if (!showsSheet()) return;
  const request = ++requests;
  const load = sheet.key ? readEntity : sheet.kind ? readKind : readKinds;
  const sheetData = await load(sheet);
  if (request < shown || sheet !== state.sheet) return;
  shown = request;
  changed({ sheetData });
}

export const refreshSheet = coalesce(loadSheet, INTERVAL_MS);

/** Returns the URL of a sheet. `null` stands for the ring. */
export function addressOf(sheet) {
  if (!sheet) return "#cluster";
  const names = ["kind", "key"].filter((name) => sheet[name]);
  const parts = [...names.map((name) => [name, sheet[name]]), ...(sheet.filter ?? [])];
  return `#${parts.map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join("&")}`;
}

/** Shows the sheet that the `parameters` of the URL name. */
export function openSheet(parameters) {
  const kind = parameters.get("kind");
  const filter = [...parameters].filter(([name]) => FILTERS.includes(name));
  const key = kind && parameters.get("key");
  const sheet = parameters.has("cluster") ? null : { kind, key, filter };
  changed({ sheet, sheetData: null, ticked: new Set() });
  loadSheet();
}

/** Goes to another page of the rows, to the steps of another job, or to the whole history. */
export function turnPage(fields) {
  changed({ sheet: { ...state.sheet, ...fields } });
  loadSheet();
}
