// The kinds of entities: their table in the panel, and the sheet of one kind.

import { html, nothing } from "./vendor/lit-html.js";
import { badge, count, duration, number, sentence } from "./format.js";
import { figure, link, table } from "./parts.js";
import { pauseButton } from "./repairs.js";
import { openSheet, turnPage } from "./sheet.js";
import { state } from "./state.js";

const LISTED_MAX = 8;

/** Without a key, the link leads to the kind. */
export function entityLink(kind, key, text = key ?? kind) {
  return link(text, () => openSheet({ kind, key }));
}

export function sheetTitle(content) {
  return html`<div class="title">
    <h2 id="sheet-title" tabindex="-1">${content}</h2>
    <button @click=${() => openSheet(null)}>Close</button>
  </div>`;
}

export function findKind(kind) {
  return state.cluster.entities.kinds.find(({ name }) => name === kind);
}

export function signature({ name, parameters }) {
  return `${name}(${parameters.map((parameter) => parameter.join(": ")).join(", ")})`;
}

function latency(kind, ms) {
  return kind.calls_per_second > 0 ? duration(ms) : "–";
}

export function kindsTable() {
  const backlog = ({ waiting, message_delay_ms: delay }) =>
    delay < 1_000 ? number(waiting) : `${number(waiting)}, ${duration(delay)} behind`;
  const row = (kind) => [
    entityLink(kind.name),
    number(kind.calls_per_second),
    latency(kind, kind.mean_ms),
    backlog(kind),
    kind.failing_count > 0 ? badge("error", number(kind.failing_count)) : 0,
  ];
  const columns = ["Kind", "Calls/s", "Latency", "Backlog", "Failing"];
  return table("Entities", columns, state.cluster.entities.kinds.map(row));
}

export function kindSheet() {
  const name = state.sheet.kind;
  // The snapshot has the numbers at once, but no keys.
  const kind = state.sheetData?.kind ?? findKind(name);
  if (!kind) return html`${sheetTitle(name)}<p class="quiet">No member has this kind now.</p>`;
  const { keys, backlog = {} } = state.sheetData ?? {};
  const stored = (amount) =>
    amount === undefined ? "–" : number(amount) + (backlog.complete ? "" : "+");
  const ranking = (heading, columns, entities = []) => {
    const row = ([key, ...amounts]) => [entityLink(name, key), ...amounts.map(number)];
    const rows = entities.slice(0, LISTED_MAX).map(row);
    return rows.length > 0 ? html`<div>${table(heading, ["Key", ...columns], rows)}</div>` : "";
  };
  const failing = kind.failing.map(([key, reason]) => [entityLink(name, key), reason]);
  const unlisted = kind.failing_count - failing.length;
  const pauses = (target) => [pauseButton(target, true), pauseButton(target, false)];
  return html`${sheetTitle(name)}
    <div class="figures">
      ${figure(number(kind.calls_per_second), "calls a second")}
      ${figure(number(kind.failures_per_second), "of them fail")}
      ${figure(latency(kind, kind.mean_ms), "mean latency")}
      ${figure(latency(kind, kind.max_ms), "longest")}
      ${figure(number(kind.waiting), "calls wait")}
      ${figure(stored(backlog.messages), "messages wait")}
      ${figure(stored(backlog.jobs), "with a job")}
    </div>
    <div class="buttons">${backlog.may_change ? [{ kind: name }, {}].map(pauses) : nothing}</div>
    ${table("Failing", ["Key", "Why"], failing)}
    ${keys && unlisted > 0
      ? html`<p class="quiet">Failing, but not listed: ${number(unlisted)}.</p>`
      : ""}
    <div class="columns">
      ${ranking("Busiest", ["Turns/s"], kind.busiest)}
      ${ranking("Largest in use", ["Bytes"], kind.largest)}
      ${ranking("With messages", ["Count"], backlog.with_messages)}
      ${ranking("With a job", [], backlog.with_jobs?.map((key) => [key]))}
    </div>
    ${kind.methods.length > 0 ? html`<h3>Public methods</h3>` : nothing}
    <ul>${kind.methods.map((method) => html`<li><code>${signature(method)}</code></li>`)}</ul>
    <h3>Keys</h3>
    ${keys ? keyPage(name, keys) : html`<p class="quiet">Loading…</p>`}
    <p class="quiet">${number(kind.awake)} in memory, in ${count(kind.shards, "shard")}.
      ${commits(state.cluster.entities)}</p>`;
}

function keyPage(kind, { error, keys, next }) {
  if (error) return html`<p class="quiet">${sentence(error)}</p>`;
  const button = (text, after) => html`<button @click=${() => turnPage({ after })}>${text}</button>`;
  return html`<ul class="keys">${keys.map((key) => html`<li>${entityLink(kind, key)}</li>`)}</ul>
    <div class="buttons">
      ${next ? button("Next keys", next) : ""} ${state.sheet.after ? button("First keys", "") : ""}
    </div>`;
}

function commits({ commit_ms, batch_size }) {
  if (commit_ms === null) return "";
  const records = count(batch_size, "record");
  return `A commit of ${state.cluster.observer} takes ${duration(commit_ms)}, and has ${records}.`;
}
