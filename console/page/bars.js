// The parts around the ring: header, legend, controls of time, and timeline.

import { html, nothing } from "./vendor/lit-html.js";
import { search, seek, select, steer } from "./commands.js";
import { badge, count, mark, number, seconds, time } from "./format.js";
import { can, changed, nodes, state } from "./state.js";

const SPEEDS = [0.1, 0.25, 0.5, 1, 2, 5, 10];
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
    ${cluster ? html`<span class="source">${lost ? badge("stale") : cluster.source}</span>` : ""}
    ${cluster ? observer(cluster) : ""}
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

function observer({ observer, controls }) {
  if (!can("observe")) return html`<span class="quiet">seen from node ${observer}</span>`;
  const choose = (event) => steer({ control: "observe", node: event.target.value });
  const option = (id) => html`<option .value=${id} .selected=${id === observer}>${id}</option>`;
  const all = [...new Set([...controls.observers, observer])];
  return html`<label class="quiet">
    Observer <select @change=${choose}>${all.map(option)}</select>
  </label>`;
}

export function legend() {
  const entry = (word) =>
    html`<button class="plain" @click=${() => search(`state:${word}`)}>
      ${badge(word, `${number(state.counts[word] ?? 0)} ${word}`)}
    </button>`;
  const subject = html`<span class="quiet">Children and shards:</span>`;
  return [state.shards.size > 0 ? subject : nothing, STATES.map(entry)];
}

export function controls() {
  const { controls, time_ms } = state.cluster;
  if (!controls) return nothing;
  const { paused, speed, start_ms, end_ms } = controls;
  const now = state.seeking ?? time_ms;
  const position = `${seconds(now - start_ms)} of ${seconds(end_ms - start_ms)}`;
  const button = (name, text, click) =>
    can(name) ? html`<button class=${name} @click=${click}>${text}</button>` : nothing;
  const speeds = [...new Set([...SPEEDS, speed])].sort((a, b) => a - b);
  const option = (value) =>
    html`<option .value=${value} .selected=${value === speed}>${value}×</option>`;
  const setSpeed = (event) => steer({ control: "speed", speed: Number(event.target.value) });
  return html`
    <div class="slider">
      <input type="range" aria-label="Time" aria-valuetext=${position} ?disabled=${!can("seek")}
        step="any" min=${start_ms} max=${end_ms} .value=${now}
        @input=${(event) => seek(event.target.valueAsNumber)}>
      <span class="time">${position}</span>
    </div>
    <div class="buttons">
      ${button("pause", paused ? "Play" : "Pause", () =>
        steer({ control: "pause", paused: !paused }),
      )}
      ${button("step_back", "Step back", () => steer({ control: "step_back" }))}
      ${can("speed")
        ? html`<select aria-label="Speed" @change=${setSpeed}>${speeds.map(option)}</select>`
        : ""}
      <span class="quiet grow">at ${time(now)}</span>
    </div>`;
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
