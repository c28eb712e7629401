// The parts around the ring: header, legend and timeline.

import { html, nothing } from "./vendor/lit-html.js";
import { search, select } from "./commands.js";
import { badge, count, mark, number, time } from "./format.js";
import { changed, nodes, state } from "./state.js";

const STATES = ["running", "waiting", "stranded", "quarantined"];
const EVENTS_PER_PAGE = 50;

export function header() {
  const { cluster, lost, query } = state;
  const enter = (event) => {
    if (event.key !== "Enter") return;
    requestAnimationFrame(() => document.querySelector("#panel .results :is(a, button)")?.focus());
  };
  return html`
    <img src="page/icon.svg" alt="Ordu" width="24" height="24">
    <h1>${cluster?.cluster ?? "Ordu"}</h1>
    ${cluster?.entities.kinds.length > 0 ? navigation() : ""}
    ${cluster ? html`<span class="freshness">${lost ? badge("stale") : "live"}</span>` : ""}
    ${cluster ? html`<span class="quiet">seen from node ${cluster.observer}</span>` : ""}
    <input id="search" type="search" placeholder="Search by key or name  ( / )"
      aria-label="Search" autocomplete="off" spellcheck="false" .value=${query}
      @input=${(event) => search(event.target.value)} @keydown=${enter}>`;
}

function navigation() {
  return html`<nav>
    <a href="#" aria-current=${state.sheet !== null}>Entities</a>
    <a href="#cluster" aria-current=${state.sheet === null}>Cluster</a>
  </nav>`;
}

export function legend() {
  const entry = (word) =>
    html`<button class="plain" @click=${() => search(`state:${word}`)}>
      ${badge(word, `${number(state.counts[word] ?? 0)} ${word}`)}
    </button>`;
  const subject = html`<span class="quiet">Children and shards:</span>`;
  return [state.shards.size > 0 ? subject : nothing, STATES.map(entry)];
}

let events = [];
let eventLimit = EVENTS_PER_PAGE;
let onlyFaults = false;

export function timeline() {
  // The list stands still while the keyboard is in it, so that the focus stays on its entry.
  const isHeld = document.querySelector("#timeline li :focus-visible") !== null;
  if (!isHeld) events = [...state.cluster.events.values()].sort((a, b) => b.id - a.id);
  const shown = events.filter((event) => !onlyFaults || event.severity !== "info");
  const members = new Set(nodes().map((node) => node.id));
  const subject = ({ child, member }) => (child ? { child } : members.has(member) && { member });
  const filter = (event) => {
    onlyFaults = event.target.checked;
    changed();
  };
  const more = () => {
    eventLimit += EVENTS_PER_PAGE;
    changed();
  };
  const older = shown.length - eventLimit;
  return html`
    <div class="title">
      <h2>Timeline</h2>
      <label class="quiet"><input type="checkbox" @change=${filter}> Only faults</label>
    </div>
    <ol class="events" @focusout=${() => changed()}>
      ${shown.slice(0, eventLimit).map((event) => eventRow(event, subject(event)))}
    </ol>
    ${shown.length === 0 ? html`<p class="quiet">No events yet.</p>` : ""}
    ${older > 0 ? html`<button @click=${more}>${count(older, "older event")}</button>` : ""}`;
}

/** Returns an entry of a list of events. With a `subject`, it is a button that selects that. */
export function eventRow({ time_ms, severity, text }, subject) {
  return html`<li>
    <span class="time">${time(time_ms)}</span>${mark(severity)}
    ${subject
      ? html`<button class="plain" @click=${() => select(subject)}>${text}</button>`
      : html`<span>${text}</span>`}
  </li>`;
}
