// The list of what is failing, old or paused, and the actions on many of its rows at once.

import { html, nothing } from "./vendor/lit-html.js";
import { confirm } from "./dialogs.js";
import { badge, count, duration } from "./format.js";
import { entityLink, note } from "./parts.js";
import { changeEach } from "./repairs.js";
import { can, changed, compare, state } from "./state.js";

/** An action with a `repair` applies to stored calls, and any other one to their entities. */
const ACTIONS = [
  { verb: "Restart", repair: "restart_call", text: "Each starts again from its first attempt." },
  { verb: "Pause", path: "pause-calls", text: "No timer, message or job of theirs starts." },
  { verb: "Resume", path: "resume-calls", text: "Their timers, messages and jobs run again." },
  {
    verb: "Discard",
    repair: "discard_call",
    text: "Timers and messages never take effect, and jobs are cancelled. You cannot undo this.",
    isDestructive: true,
  },
];

/** The order is stable, so that no row moves away from under the pointer. */
function rowsOf({ name: kind, stuck, failing, paused, paused_shards }) {
  const row = (key, trouble, what, reason) => ({ entity: { kind, key }, trouble, what, reason });
  const rollbacks = failing.filter(([key]) => stuck.every(({ entity }) => entity.key !== key));
  const rows = [
    ...stuck,
    ...rollbacks.map(([key, why]) => row(key, "rolled back", "a turn in the last 20 s", why)),
    ...paused.map((key) => row(key, "paused", "all its stored calls")),
  ].sort((a, b) => compare(idOf(a), idOf(b)));
  return paused_shards > 0 ? [row(undefined, "paused", "the whole kind"), ...rows] : rows;
}

function idOf({ entity, id, trouble }) {
  return JSON.stringify([entity.kind, entity.key, id ?? trouble]);
}

export function attention(kinds) {
  const rows = kinds.flatMap(rowsOf);
  const gaps = gapsOf(kinds);
  const tickable = can("repair") ? rows.filter(({ entity }) => entity.key) : [];
  const item = (row) => html`<li>
    ${tickable.includes(row) ? checkbox(`${row.entity.kind} ${row.entity.key}`, [row]) : nothing}
    <div>${description(row)}</div>
  </li>`;
  return html`<h3>Needs attention</h3>
    ${tickable.length > 0 ? toolbar(tickable) : nothing}
    <ul class="rows" aria-label="Needs attention">${rows.map(item)}</ul>
    ${rows.length + gaps.length === 0 ? note("Nothing is failing, old or paused.") : nothing}
    ${gaps.map(note)}`;
}

/** Returns why the list may be incomplete. */
function gapsOf(kinds) {
  const isCut = (kind) => kind.has_unlisted_calls || kind.paused.length < kind.paused_count;
  const why = "There are too many, or your token may not read entities.";
  return [
    ...(kinds[0]?.unreported ?? []).map((node) => `Node ${node} has not reported.`),
    ...kinds.filter(isCut).map(({ name }) => `Some of the kind ${name} are not listed. ${why}`),
  ];
}

function description({ entity, trouble, what, reason, peer, id, age_ms, attempts }) {
  const history = id && `${duration(age_ms)}, ${count(attempts, "attempt")}`;
  const isOther = peer && (peer.kind !== entity.kind || peer.key !== entity.key);
  return html`<p class="line">
      <b>${entityLink(entity)}</b> ${badge(trouble)} <span>${what}</span>
      <span class="time">${history}</span>
    </p>
    ${note(reason && html`${reason}${isOther ? html` · see ${entityLink(peer)}` : nothing}`)}`;
}

function checkbox(name, rows) {
  const ids = rows.map(idOf);
  const isTicked = ids.every((id) => state.ticked.has(id));
  const toggle = () => {
    ids.forEach((id) => (isTicked ? state.ticked.delete(id) : state.ticked.add(id)));
    changed();
  };
  return html`<input type="checkbox" aria-label="Select ${name}" .checked=${isTicked}
    @change=${toggle}>`;
}

function toolbar(rows) {
  const ticked = rows.filter((row) => state.ticked.has(idOf(row)));
  const text = ticked.length > 0 ? `${ticked.length} selected` : "Select all";
  return html`<div class="buttons toolbar">
    <label class="grow quiet">${checkbox("all", rows)} ${text}</label>
    ${ACTIONS.map((action) => bulkButton(action, ticked))}
  </div>`;
}

function bulkButton({ repair, path = "repair", ...question }, rows) {
  const entities = new Map(rows.map(({ entity }) => [idOf({ entity }), entity]));
  const requests = repair
    ? rows.filter(({ id }) => id).map(({ entity, id }) => ({ entity, body: { [repair]: id } }))
    : [...entities.values()].map((entity) => ({ entity, body: {} }));
  const nouns = repair ? ["stored call"] : ["entity", "entities"];
  const click = async () => {
    const title = `${question.verb} ${count(requests.length, ...nouns)}?`;
    if (!(await confirm({ ...question, title }))) return;
    changed({ ticked: new Set() });
    await changeEach(path, requests);
  };
  return html`<button class=${question.isDestructive ? "danger" : nothing}
    ?disabled=${requests.length === 0} @click=${click}>${question.verb}</button>`;
}
