// @ts-check
// The lists that the console sends in pages: events, names, groups, and the members of a group.

import { html, nothing } from "./vendor/lit-html.js";
import { select } from "./commands.js";
import { eventList, gapNotes, listEvents } from "./events.js";
import { count, number } from "./format.js";
import { link, memberLink, noDetail, note, panelTitle, table } from "./parts.js";
import { state } from "./state.js";

/** @import { Events, Group, Holder, ListPage, NameEntry } from "./types.js" */

const FILTERS = [
  ["", "All"],
  ["faults", "Faults"],
  ["failures", "Failures"],
  ["duplicates", "Duplicates"],
  ["losses", "Lost states"],
  ["actions", "Actions"],
];

/** @param {ListPage} shown */
export function listPanel(shown) {
  const { detail } = state;
  const heading = panelTitle(titleOf(shown), () => select(null));
  const filters = shown.list === "events" ? eventFilters(shown.parameters) : nothing;
  if (!detail || detail.error) return html`${heading}${filters}${noDetail()}`;
  return html`${heading}${filters}${rows(shown.list, detail)}${pager(shown, detail.next)}`;
}

/** @param {ListPage} shown */
function titleOf({ list, parameters: { name, prefix, namespace, registry } }) {
  if (list === "events") return name ? `Events of ${name}` : "Events";
  if (list === "group") return `Group ${name ?? ""}`;
  const scope = namespace ?? registry ?? "default";
  const parts = [list === "names" ? "Names" : "Groups", scope !== "default" && `in ${scope}`];
  return [...parts, prefix && `that begin with ${prefix}`].filter(Boolean).join(" ");
}

/**
 * @param {string} list
 * @param {Events & {names: NameEntry[], groups: Group[], members: Holder[]}} page
 */
function rows(list, page) {
  if (list === "events") {
    return [note(count(page.total, "event")), gapNotes(page.gaps), eventList(page.events)];
  }
  if (list === "names") return page.names.length ? nameTable(page.names) : note("No names.");
  if (list === "groups") return page.groups.length ? groupTable(page.groups) : note("No groups.");
  const members = page.members.map((member) => [holder(member), memberLink(member.node)]);
  return [note(count(page.total, "member")), table("Members", ["Child", "Node"], members)];
}

/** @param {Record<string, string>} parameters */
function eventFilters({ only = "", after: _after, entry, ...others }) {
  /** @param {string[]} filter */
  const button = ([value, text]) =>
    html`<button aria-pressed=${!entry && value === only}
      @click=${() => listEvents({ ...others, only: value })}>${text}</button>`;
  return html`<div class="buttons filters" role="group" aria-label="Filter">
    ${FILTERS.map(button)}
  </div>`;
}

/**
 * @param {ListPage} shown
 * @param {string | null} next
 */
function pager({ list, parameters }, next) {
  /** @type {(text: string, after: string) => object} */
  const button = (text, after) =>
    html`<button @click=${() => select({ list, parameters: { ...parameters, after } })}>
      ${text}</button>`;
  return html`<div class="buttons">
    ${parameters.after ? button("First page", "") : nothing}
    ${next ? button("Next page", next) : nothing}
  </div>`;
}

/** @param {Holder} process */
function holder({ child, process }) {
  if (!child) return html`<span class="quiet">no child: process ${process}</span>`;
  return link(child.name ?? `child ${child.id.slice(0, 8)}`, () => select({ child: child.id }));
}

/** @param {NameEntry[]} names */
export function nameTable(names) {
  const cells = names.map((entry) => [entry.name, holder(entry), memberLink(entry.node)]);
  return table("Registered names", ["Name", "Child", "Node"], cells);
}

/** @param {Group} group */
export function groupLink({ name, namespace }) {
  const text = namespace === "default" ? name : `${name} (${namespace})`;
  return link(text, () => select({ list: "group", parameters: { namespace, name } }));
}

/** @param {Group[]} groups */
export function groupTable(groups) {
  const cells = groups.map((group) => [groupLink(group), number(group.members)]);
  return table("Groups", ["Group", "Members"], cells);
}
