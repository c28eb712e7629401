// The pieces of which the panel and the sheet consist.

import { html, nothing } from "./vendor/lit-html.js";
import { select } from "./commands.js";
import { badge, count, mark, sentence } from "./format.js";
import { addressOf } from "./sheet.js";
import { state } from "./state.js";

/** The browser takes seconds to lay out megabytes of text. */
const JSON_CHARACTERS_MAX = 50_000;
const INLINE_CHARACTERS_MAX = 500;

/** Returns a list of terms and values, without the terms that have no value. */
export function facts(entries) {
  const known = Object.entries(entries).filter(([, value]) => (value ?? "") !== "");
  return html`<dl>${known.map(([term, value]) => html`<dt>${term}</dt><dd>${value}</dd>`)}</dl>`;
}

export function table(heading, columns, rows) {
  if (rows.length === 0) return nothing;
  return html`<h3>${heading}</h3>
    <table aria-label=${heading}>
      <thead><tr>${columns.map((column) => html`<th scope="col">${column}</th>`)}</tr></thead>
      <tbody>${rows.map((row) => html`<tr>${row.map((cell) => html`<td>${cell}</td>`)}</tr>`)}
      </tbody>
    </table>`;
}

export function figure(value, text) {
  return html`<span class="figure"><b>${value}</b> ${text}</span>`;
}

export function link(text, click) {
  return html`<button class="link" @click=${click}>${text}</button>`;
}

export function memberLink(id) {
  return id && link(id, () => select({ member: id }));
}

export function panelTitle(text, close) {
  return html`<div class="title">
    <h2 id="panel-title" tabindex="-1" title=${text}>${text}</h2>
    ${close ? html`<button @click=${close}>Close</button>` : ""}
  </div>`;
}

/** Says why the panel has no details yet. */
export function noDetail() {
  const error = state.detail?.error;
  return note(error ? sentence(error) : "Loading…");
}

/** Without a key, the link leads to the kind. */
export function entityLink({ kind, key }, text = key ? `${kind} ${key}` : kind) {
  return html`<a href=${addressOf({ kind, key })}>${text}</a>`;
}

export function note(text) {
  return text ? html`<p class="quiet">${text}</p>` : nothing;
}

export function problem(text) {
  return text ? html`<p class="problem error">${mark("error")}<span>${text}</span></p>` : nothing;
}

export function inline(value) {
  const json = JSON.stringify(value);
  const rest = json.length > INLINE_CHARACTERS_MAX ? "…" : "";
  return html`<code>${json.slice(0, INLINE_CHARACTERS_MAX)}${rest}</code>`;
}

/** Returns one step of a job. `show` formats its result. */
export function step({ name, state: progress, receiver, key, result }, show) {
  const isWaiting = progress === "waiting";
  const place = receiver && html`${isWaiting ? "for" : "at"} ${entityLink(receiver)}`;
  return html`<p>
    step <b>${name}</b> ${badge(progress)} ${place} ${result === null ? nothing : show(result)}
    ${key ? html`<span class="quiet">idempotency key <code>${key}</code></span>` : nothing}
  </p>`;
}

export function jsonBlock(label, value, replacer = null) {
  const json = JSON.stringify(value, replacer, 2);
  const rest = json.length - JSON_CHARACTERS_MAX;
  const text = json.slice(0, JSON_CHARACTERS_MAX);
  return html`<pre tabindex="0" role="group" aria-label="${label} as JSON">${text}</pre>
    ${rest > 0 ? html`<p class="quiet">${count(rest, "more character")} not shown.</p>` : ""}`;
}
