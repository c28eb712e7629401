// @ts-check
// Events: the timeline beside the ring, and the lists of events in the panel.

import { html, nothing } from "./vendor/lit-html.js";
import { select } from "./commands.js";
import { abbreviate, count, date, mark, time } from "./format.js";
import { link, note } from "./parts.js";
import { changed, nodes, state } from "./state.js";

/** @import { Event, Gap, Selection } from "./types.js" */

const ENTRIES_PER_PAGE = 50;

/** @type {Event[]} */
let entries = [];
let entryLimit = ENTRIES_PER_PAGE;
let onlyFaults = false;

/**
 * Shows the single events that meet the conditions of `/api/events`.
 * @param {Record<string, string>} parameters
 */
export function listEvents(parameters) {
  select({ list: "events", parameters });
}

export function timeline() {
  // The list stands still while the keyboard is in it, so that the focus stays on its entry.
  const isHeld = document.querySelector("#timeline li :focus-visible") !== null;
  if (!isHeld) {
    entries = [...state.cluster.events.values()];
    entries.sort((a, b) => b.time_ms - a.time_ms || b.id - a.id);
  }
  const shown = entries.filter((event) => !onlyFaults || event.severity !== "info");
  const filter = () => {
    onlyFaults = !onlyFaults;
    changed();
  };
  const more = () => {
    entryLimit += ENTRIES_PER_PAGE;
    changed();
  };
  const older = shown.length - entryLimit;
  return html`
    <div class="title">
      <h2>Timeline</h2>
      ${link("List all events", () => listEvents({}))}
      <label class="quiet">
        <input type="checkbox" .checked=${onlyFaults} @change=${filter}> Only faults
      </label>
    </div>
    ${gapNotes(state.cluster.event_summary.gaps)}
    <div @focusout=${() => changed()}>${eventList(shown.slice(0, entryLimit))}</div>
    ${note(shown.length === 0 && "No events yet.")}
    ${older > 0 ? html`<button @click=${more}>${count(older, "older event")}</button>` : nothing}`;
}

/** @param {Gap[]} gaps */
export function gapNotes(gaps) {
  return gaps.map(({ text }) => html`<p class="quiet gap">${mark("info")} ${text}</p>`);
}

/**
 * Returns the events under a heading for each day. Each leads to what it is about.
 * @param {Event[]} events
 */
export function eventList(events) {
  const members = new Set(nodes().map((node) => node.id));
  /** @param {Event} event */
  const row = (event) => {
    const subject = subjectOf(event, members);
    const { name } = event;
    const text = name ? event.text.replace(name, () => abbreviate(name)) : event.text;
    return html`<li>
      <span class="time">${time(event.time_ms)}</span>${mark(event.severity)}
      ${subject
        ? html`<button class="plain" @click=${() => select(subject)}>${text}</button>`
        : html`<span>${text}</span>`}
    </li>`;
  };
  const days = [...Map.groupBy(events, (event) => date(event.time_ms))];
  return days.map(
    ([day, all]) => html`<p class="day quiet">${day}</p><ol class="events">${all.map(row)}</ol>`,
  );
}

/**
 * @param {Event} event
 * @param {Set<string>} members
 * @returns {Selection | null}
 */
function subjectOf({ child, name, entry, member }, members) {
  if (child) return state.selected?.child === child ? null : { child };
  if (entry) return { list: "events", parameters: { entry } };
  if (name) return { list: "names", parameters: { prefix: name } };
  return member && members.has(member) ? { member } : null;
}
