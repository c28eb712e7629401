// The sheet of all kinds, on which the page opens, and the sheet of one kind.

import { html, nothing } from "./vendor/lit-html.js";
import { attention } from "./attention.js";
import { badge, count, duration, number, signature } from "./format.js";
import { entityList } from "./list.js";
import { entityLink, figure, note, table } from "./parts.js";
import { pauseButton } from "./repairs.js";
import { can, state } from "./state.js";

const LISTED_MAX = 8;

export function sheetTitle(content, buttons) {
  return html`<div class="title">
    <h2 id="sheet-title" tabindex="-1">${content}</h2>
    <div class="buttons">${buttons}</div>
  </div>`;
}

export function findKind(kind) {
  return state.cluster.entities.kinds.find(({ name }) => name === kind);
}

function latency(kind, ms) {
  return kind.calls_per_second > 0 && kind.max_ms > 0 ? duration(ms) : "–";
}

/** After a pause that has reached only some shards, both buttons make sense. */
function pauseButtons(target, kinds) {
  if (!can("repair")) return nothing;
  return [
    kinds.some((kind) => kind.paused_shards < kind.shards) ? pauseButton(target, true) : nothing,
    kinds.some((kind) => kind.paused_shards > 0) ? pauseButton(target, false) : nothing,
  ];
}

export function homeSheet() {
  const kinds = state.sheetData?.kinds ?? state.cluster.entities.kinds;
  return html`${sheetTitle("Entities", pauseButtons({}, kinds))}
    ${kindsTable(kinds)}
    ${state.sheetData?.kinds ? attention(kinds) : note("Loading…")}`;
}

function kindsTable(kinds) {
  const amount = (word, value) => (value > 0 ? badge(word, number(value)) : 0);
  const backlog = ({ waiting, message_delay_ms: delay }) =>
    delay < 1_000 ? number(waiting) : `${number(waiting)}, ${duration(delay)} behind`;
  const row = (kind) => [
    entityLink({ kind: kind.name }),
    number(kind.calls_per_second),
    latency(kind, kind.mean_ms),
    backlog(kind),
    amount(kind.failing_count > 0 ? "failing" : "old", kind.stuck_count),
    kind.paused_shards > 0 ? badge("paused", "all") : amount("paused", kind.paused_count),
  ];
  const columns = ["Kind", "Calls/s", "Latency", "Backlog", "Stuck", "Paused"];
  return table("Kinds", columns, kinds.map(row));
}

export function kindSheet() {
  const name = state.sheet.kind;
  // The snapshot has the numbers at once, but no keys.
  const kind = state.sheetData?.kind ?? findKind(name);
  if (!kind) return html`${sheetTitle(name)}<p class="quiet">No member has this kind now.</p>`;
  // Other entities below the list would look like its results.
  if (state.sheet.filter.length > 0) {
    return html`${sheetTitle(entityLink({ kind: name }), pauseButtons({ kind: name }, [kind]))}
      ${entityList(kind)}`;
  }
  const { backlog = {} } = state.sheetData ?? {};
  const stored = (amount) =>
    amount === undefined ? "–" : number(amount) + (backlog.complete ? "" : "+");
  const ranking = (heading, columns, entities = []) => {
    const row = ([key, ...amounts]) => [
      entityLink({ kind: name, key }, key),
      ...amounts.map(number),
    ];
    const rows = entities.slice(0, LISTED_MAX).map(row);
    return rows.length > 0 ? html`<div>${table(heading, ["Key", ...columns], rows)}</div>` : "";
  };
  const method = (own) => html`<li>
    <code>${signature(own)}</code> ${own.exposed ? badge("info", "exposed") : nothing}
  </li>`;
  return html`${sheetTitle(name, pauseButtons({ kind: name }, [kind]))}
    <div class="figures">
      ${figure(number(kind.calls_per_second), "calls/s")}
      ${figure(number(kind.failures_per_second), "errors/s")}
      ${figure(latency(kind, kind.mean_ms), "mean latency")}
      ${figure(latency(kind, kind.max_ms), "longest")}
      ${figure(number(kind.waiting), "queued calls")}
      ${figure(stored(backlog.messages), "messages")}
      ${figure(stored(backlog.jobs), "with a job")}
    </div>
    ${state.sheetData ? attention([kind]) : nothing}
    ${entityList(kind)}
    <div class="columns">
      ${ranking("Busiest", ["Turns/s"], kind.busiest)}
      ${ranking("Largest in use", ["Bytes"], kind.largest)}
      ${ranking("With messages", ["Count"], backlog.with_messages)}
      ${ranking("With a job", [], backlog.with_jobs?.map((key) => [key]))}
    </div>
    ${kind.methods.length > 0 ? html`<h3>Public methods</h3>` : nothing}
    <ul>${kind.methods.map(method)}</ul>
    <p class="quiet">${number(kind.awake)} in memory, in ${count(kind.shards, "shard")}.
      ${commits(state.cluster.entities)}</p>`;
}

function commits({ commit_ms, batch_size }) {
  if (commit_ms === null) return "";
  const records = count(batch_size, "record");
  return `A commit of ${state.cluster.observer} takes ${duration(commit_ms)}, and has ${records}.`;
}
