// The history of an entity as a timeline, oldest first.

import { html, nothing } from "./vendor/lit-html.js";
import { badge, count, dateTime, number, sentence, TIME_ZONE } from "./format.js";
import { entityLink, inline, link, note, step } from "./parts.js";
import { HISTORY_ENTRIES, turnPage } from "./sheet.js";

/** `kept` is the number of entries that the entity has. */
export function entityHistory({ error, entries = [] }, kept) {
  if (error) return html`<h3>History</h3>${note(sentence(error))}`;
  if (entries.length === 0) {
    return html`<h3>History</h3>${note("None. A kind keeps one if it has the option history.")}`;
  }
  return html`<h3>History</h3>
    ${note(html`${beginning(entries, kept)} The times are in ${TIME_ZONE}.`)}
    <ol class="history" aria-label="History">${entries.map(item)}</ol>`;
}

function beginning(entries, kept) {
  const earlier = count(entries[0].number - 1, "earlier entry", "earlier entries");
  if (entries[0].number === 1) return nothing;
  if (kept <= entries.length) return `${earlier} no longer kept.`;
  if (HISTORY_ENTRIES.most <= entries.length) return `${earlier}; see ordu history.`;
  return html`${link("Show earlier entries", () => turnPage({ hasWholeHistory: true }))}.`;
}

function item(entry) {
  const details = [
    ...entry.changes.map(change),
    ...entry.actions.map(action),
    entry.partial && "and more, which the history has no room for",
  ];
  return html`<li class=${entry.cause.sort === "operator" ? "operator" : nothing}>
    <p class="line">
      <span>${headline(entry)}</span>
      <span class="time" title="entry ${entry.number}">${dateTime(entry.time_ms)}</span>
    </p>
    ${entry.job ? job(entry.job) : nothing}
    ${details.filter(Boolean).map((detail) => html`<p>${detail}</p>`)}
  </li>`;
}

function headline({ cause: by, method, arguments: given, job: ended, call, event }) {
  if (method) return html`${invocation(method, given)} <span class="quiet">by</span> ${cause(by)}`;
  if (call) return html`<b>${cause(by)}</b> ${action(call)}`;
  if (!ended) return html`<b>${cause(by)}</b> ${event} the entity`;
  const attempts = count(ended.attempts, "attempt");
  return ended.unfinished
    ? html`<b>${cause(by)}</b> ended without a result after ${attempts}: ${ended.unfinished}`
    : html`<b>${cause(by)}</b> returned after ${attempts}`;
}

function cause({ sort, name, entity, idempotency_key: key }) {
  const role = name ? `job ${name}` : sort === "reply" ? "reply" : "message";
  const named = sort === "caller" && !name ? "the application's code" : `${sort} ${name ?? ""}`;
  const text = entity ? html`${role} of ${entityLink(entity)}` : named.trim();
  const label = sort === "operator" ? "run or key" : "key";
  return key ? html`${text}, <span class="quiet">${label}</span> <code>${key}</code>` : text;
}

function job({ id, last_error: error, unfinished, steps }) {
  const failure = unfinished ? badge("warning", `last error: ${error}`) : `an earlier attempt: ${error}`;
  return html`${error ? html`<p>${failure}</p>` : nothing}
    ${steps.map((own) => step(own, value))}
    <p class="quiet">job id <code>${id}</code></p>`;
}

/** A missing side means that the value was added or removed. `null` is a value. */
function change({ path, old, new: next, written }) {
  const name = html`<b>${path || "state"}</b>`;
  if (written !== undefined) {
    return html`${name} ${number(old)} → ${count(next, "entry", "entries")}, ${number(written)} written`;
  }
  if (old === undefined) return html`${name} added ${value(next)}`;
  if (next === undefined) return html`${name} removed ${value(old)}`;
  return html`${name} ${value(old)} → ${value(next)}`;
}

function action({ verb, name, entity, method, arguments: given, due_ms: due }) {
  const subject = name ? html`<b>${name}</b>` : entity ? entityLink(entity) : nothing;
  const runs = method && (given ? invocation(method, given) : html`<code>${method}</code>`);
  return html`${verb} ${subject}${runs ? html`: ${runs}` : nothing}
    ${due ? `at ${dateTime(due)}` : nothing}`;
}

function invocation(method, given) {
  const argument = ([name, own], index) => html`${index > 0 ? ", " : ""}${name}: ${value(own)}`;
  return html`<code><b>${method}</b>(${Object.entries(given ?? {}).map(argument)})</code>`;
}

function value(own) {
  if (own?.$redacted !== undefined) return html`<i class="quiet">redacted</i>`;
  if (own?.$abbreviated === undefined) return inline(own);
  return html`<code>${own.$abbreviated}…</code> <i class="quiet">${count(own.bytes, "byte")}</i>`;
}
