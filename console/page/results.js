// @ts-check
// The results of a search.

import { html, nothing } from "./vendor/lit-html.js";
import { search, select, turnResults } from "./commands.js";
import { eventList, listEvents } from "./events.js";
import { badge, childName, count, number, sentence } from "./format.js";
import { groupTable, nameTable } from "./lists.js";
import { entityLink, link, note, panelTitle } from "./parts.js";
import { state } from "./state.js";

/** @import { Child, Registered } from "./types.js" */

const CHILDREN_PER_PAGE = 50;

/** What has happened to a child is no state of it, but operators look for it in the same way. */
const PAST = new Map([
  ["state:duplicated", ["duplicates", "List the children that ran twice"]],
  ["state:lost", ["losses", "List the children that lost a state"]],
]);

/** @type {{key: string | null, children: Child[]}} */
let found = { key: null, children: [] };

/**
 * Returns the matching children. Caches the last search.
 * @param {string} query
 */
function findChildren(query) {
  const key = `${state.childrenVersion} ${query}`;
  if (found.key === key) return found.children;
  const [, field, value] = /^(state|node|kind|supervisor):(.*)$/.exec(query) ?? [];
  const text = query.toLowerCase();
  /** @param {Child} child */
  const matches = (child) => {
    if (field) return !value || child[/** @type {keyof Child} */ (field)] === value;
    if (child.is_shard && !text.includes("shard")) return false;
    return child.name?.toLowerCase().includes(text) || (text[3] && child.id.startsWith(text));
  };
  /** @type {Child[]} */
  const children = [...state.cluster.children.values()].filter(matches);
  // The shortest names are the closest matches. Among names of one length, numbers are in order.
  const length = (/** @type {Child} */ child) => child.name?.length ?? Number.MAX_SAFE_INTEGER;
  children.sort((a, b) => length(a) - length(b) || ((a.name ?? a.id) < (b.name ?? b.id) ? -1 : 1));
  found = { key, children };
  return children;
}

/** @param {string} query */
export function results(query) {
  const children = findChildren(query);
  const entities = findEntities(query);
  /** @type {Registered} */
  const { names, groups, more, story } = state.registered;
  const ended = story && !children.some(({ id }) => id === story.child) ? story : null;
  const total = entities.length + children.length + names.length + groups.length + (ended ? 1 : 0);
  const pages = Math.ceil(children.length / CHILDREN_PER_PAGE);
  const page = Math.min(state.page, pages);
  const shown = children.slice((page - 1) * CHILDREN_PER_PAGE, page * CHILDREN_PER_PAGE);
  const close = () => {
    search("");
    document.getElementById("search")?.focus();
  };
  const [only, pastText] = PAST.get(query) ?? [];
  if (only) {
    return html`${panelTitle("Results", close)}
      <p class="results">${link(pastText, () => listEvents({ only }))}</p>`;
  }
  return html`${panelTitle(`${more.length ? "At least " : ""}${count(total, "result")}`, close)}
    <ul class="results">${entities.map(entityRow)}${shown.map(childRow)}</ul>
    ${pager(page, pages)} ${note(state.found.error && sentence(state.found.error))}
    ${total === 0 ? advice() : nothing} ${nameTable(names)} ${groupTable(groups)}
    ${more.map(([text, list]) => html`<p>${link(text, () => select(list))}</p>`)}
    ${ended ? html`<h3>Last event with this name</h3>${eventList([ended])}` : nothing}`;
}

/**
 * @param {string} query
 * @returns {{kind: string, key?: string}[]}
 */
function findEntities(query) {
  /** @type {{name: string}[]} */
  const kinds = state.cluster.entities.kinds;
  const named = kinds.filter(({ name }) => name.includes(query));
  return [...state.found.entities, ...named.map(({ name }) => ({ kind: name }))];
}

/** @param {{kind: string, key?: string}} entity */
function entityRow({ kind, key }) {
  const text = key ? `${kind} ${key}` : `${kind}: all entities`;
  return html`<li>${entityLink({ kind, key }, text)}</li>`;
}

/** @param {Child} child */
function childRow(child) {
  const status = [child.state !== "running" && child.state, child.node && `on ${child.node}`];
  return html`<li>
    <button class="plain" @click=${() => select({ child: child.id })}>
      <span>${childName(child)}</span> ${badge(child.state, status.filter(Boolean).join(" "))}
    </button>
  </li>`;
}

/**
 * @param {number} page
 * @param {number} pages
 */
function pager(page, pages) {
  if (pages <= 1) return nothing;
  return html`<div class="buttons">
    <span class="grow quiet">Page ${number(page)} of ${number(pages)}</span>
    <button ?disabled=${page === 1} @click=${() => turnResults(page - 1)}>Previous page</button>
    <button ?disabled=${page === pages} @click=${() => turnResults(page + 1)}>Next page</button>
  </div>`;
}

function advice() {
  const forEntities =
    "An entity needs its whole key. To find one by a field, open its kind and add a filter.";
  return html`<p class="quiet">${state.cluster.entities.kinds.length > 0 ? forEntities : ""}
    For a child, type a part of its name, or the start of its id, of a registered name or of a
    group. Filters are <code>state:failing</code>, <code>state:duplicated</code>,
    <code>state:lost</code>, <code>node:a</code> and <code>kind:cart</code>.</p>`;
}
