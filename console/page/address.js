// @ts-check
// The part of the URL that says what the panel shows, so that a reload and Back keep it.

import { addressOf } from "./sheet.js";
import { state } from "./state.js";

/** @import { Selection } from "./types.js" */

/**
 * The routes that a URL may name as its list, each with the parameters that it may pass.
 * @type {Map<string | null, string[]>}
 */
const LISTS = new Map([
  ["events", ["only", "entry", "child", "name", "member", "after"]],
  ["names", ["registry", "prefix", "after"]],
  ["groups", ["namespace", "prefix", "after"]],
  ["group", ["namespace", "name", "after"]],
]);

/**
 * Returns what the `parameters` of a URL select.
 * @param {URLSearchParams} parameters
 * @returns {{selected: Selection | null, query: string, page: number}}
 */
export function readPanel(parameters) {
  const page = Math.max(Math.trunc(Number(parameters.get("page"))) || 1, 1);
  return { selected: readSelection(parameters), query: parameters.get("search") ?? "", page };
}

/**
 * @param {URLSearchParams} parameters
 * @returns {Selection | null}
 */
function readSelection(parameters) {
  const list = parameters.get("list");
  const names = LISTS.get(list);
  if (list && names) {
    const known = [...parameters].filter(([name]) => names.includes(name));
    return { list, parameters: Object.fromEntries(known) };
  }
  const child = parameters.get("child");
  const member = parameters.get("node");
  if (child) return { child };
  return member ? { member } : null;
}

/**
 * Returns the URL of the current sheet and search, with a selection.
 * @param {Selection | null} selected
 */
export function addressWith(selected) {
  const pairs = Object.entries({
    search: state.query,
    page: state.page > 1 ? state.page : "",
    child: selected?.child,
    node: selected?.member,
    list: selected?.list,
    ...selected?.parameters,
  });
  const given = pairs.filter(([, value]) => value);
  const encode = (/** @type {unknown} */ value) => encodeURIComponent(`${value}`.toWellFormed());
  const parts = given.map(([name, value]) => `${name}=${encode(value)}`);
  const hash = [addressOf(state.sheet).slice(1), ...parts].filter(Boolean).join("&");
  return `${location.pathname}${location.search}${hash && `#${hash}`}`;
}

/**
 * Makes the URL follow the state.
 * @param {boolean} isStep Whether Back returns to the previous URL.
 */
export function writeAddress(isStep) {
  const address = addressWith(state.selected);
  if (address === location.pathname + location.search + location.hash) return;
  if (isStep) history.pushState(null, "", address);
  else history.replaceState(null, "", address);
}
