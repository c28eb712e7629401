// Loads the sheet, which covers the ring with all kinds, one kind or one entity.

import { get } from "./api.js";
import { coalesce } from "./commands.js";
import { changed, showsSheet, state } from "./state.js";

const INTERVAL_MS = 900;
const KEYS_PER_PAGE = 60;
const LISTED_MAX = 8;
const ROWS_PER_PAGE = 20;

const read = (path, query) => get(path, query).catch((error) => ({ error: error.message }));

async function readKinds() {
  return { kinds: await get("kinds", {}).catch(() => undefined) };
}

async function readKind({ kind, after = "" }) {
  const [kinds, keys, backlog] = await Promise.all([
    get("kinds", {}).catch(() => []),
    read("keys", { kind, after, limit: KEYS_PER_PAGE }),
    read("backlog", { kind, limit: LISTED_MAX }),
  ]);
  return { kind: kinds.find(({ name }) => name === kind), keys, backlog };
}

/** Without a choice of the operator, it reads the start of the first map, or the end of a log. */
async function readEntity({ kind, key, rows: choice = {} }) {
  const entity = await read("entity", { kind, key });
  const all = entity.collections ?? [];
  const collection = all.find(({ path }) => path === choice.path) ?? all[0];
  if (!collection) return { entity };
  const follows = collection.is_log && choice.after === undefined;
  const page = follows
    ? { last: ROWS_PER_PAGE }
    : { after: choice.after ?? "", limit: ROWS_PER_PAGE };
  const rows = await read("rows", { kind, key, path: collection.path, ...page });
  return { entity, rows: { ...rows, collection, follows } };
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
  const parts = ["kind", "key"].filter((name) => sheet[name]);
  return `#${parts.map((name) => `${name}=${encodeURIComponent(sheet[name])}`).join("&")}`;
}

/** Shows the sheet that the `parameters` of the URL name. */
export function openSheet(parameters) {
  const kind = parameters.get("kind");
  const sheet = parameters.has("cluster") ? null : { kind, key: kind && parameters.get("key") };
  changed({ sheet, sheetData: null, ticked: new Set(), changes: null });
  loadSheet();
}

/** Goes to another page of the keys or the rows. */
export function turnPage(fields) {
  changed({ sheet: { ...state.sheet, ...fields } });
  loadSheet();
}
