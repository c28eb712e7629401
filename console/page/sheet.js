// Loads the sheet, which covers the ring with a kind or an entity.

import { get } from "./api.js";
import { coalesce } from "./commands.js";
import { changed, state } from "./state.js";

const PAUSE_MS = 900;
const KEYS_PER_PAGE = 60;
const LISTED_MAX = 8;
const ROWS_PER_PAGE = 20;

const read = (path, query) => get(path, query).catch((error) => ({ error: error.message }));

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
  if (!sheet) return;
  const request = ++requests;
  const sheetData = await (sheet.key ? readEntity(sheet) : readKind(sheet));
  if (request < shown || sheet !== state.sheet) return;
  shown = request;
  changed({ sheetData });
}

export const refreshSheet = coalesce(loadSheet, PAUSE_MS);

/** Shows a kind or an entity, and moves the focus there. `null` shows the ring again. */
export function openSheet(sheet) {
  changed({ sheet, sheetData: null });
  loadSheet();
  const title = sheet ? "sheet-title" : "panel-title";
  requestAnimationFrame(() => document.getElementById(title)?.focus());
}

/** Goes to another page of the keys or the rows. */
export function turnPage(fields) {
  changed({ sheet: { ...state.sheet, ...fields } });
  loadSheet();
}
