// The sheet of one entity, and the repairs that an operator can make there.

import { html, nothing } from "./vendor/lit-html.js";
import { getState } from "./api.js";
import { edit } from "./dialogs.js";
import { badge, count, duration, mark, moment, number, sentence, words } from "./format.js";
import { entityLink, findKind, sheetTitle, signature } from "./kinds.js";
import { jsonBlock, link, table } from "./parts.js";
import { change, pauseButton, repair, report } from "./repairs.js";
import { turnPage } from "./sheet.js";
import { state } from "./state.js";

const INLINE_CHARACTERS_MAX = 500;
const COLLECTIONS_MAX = 100;

/** What becomes of a discarded call, by its role. */
const CONSEQUENCES = {
  timer: "It does not fire any more.",
  job: "No further attempt begins. The entity learns whether the job may have had an effect.",
  message: "It never takes effect. If its sender waits for a reply, that ask is paused.",
  ask: "The entity no longer shows that it waits for this reply.",
};

export function entitySheet() {
  const { kind, key } = state.sheet;
  const { entity, rows } = state.sheetData ?? {};
  const title = sheetTitle(html`${entityLink(kind)} ${key}`);
  if (!entity || entity.error) {
    return html`${title}<p class="quiet">${entity ? sentence(entity.error) : "Loading…"}</p>`;
  }
  const problem = (text) =>
    text && html`<p class="problem error">${mark("error")}<span>${sentence(text)}</span></p>`;
  return html`${title}
    <p class="badges">${place(entity)}</p>
    ${problem(entity.problem)}
    <div class="buttons">${entity.may_change ? actions({ kind, key }, entity) : nothing}</div>
    ${storedCalls({ kind, key }, entity)}
    <div class="columns wide">
      <div>
        <h3>State</h3>
        ${entity.tag ? jsonBlock("State", entity.state) : html`<p class="quiet">None.</p>`}
      </div>
      ${rows ? html`<div>${rowPage(entity.collections, rows)}</div>` : nothing}
    </div>`;
}

function place({ place, bytes }) {
  if (!place) return badge("warning", "no owner has answered");
  const { awake, node, shard, turn, waiting, paused } = place;
  const running = turn && `runs ${turn.runs} for ${duration(turn.for_ms)}, ${number(waiting)} wait`;
  return html`${badge(awake ? "awake" : "asleep")}
    ${paused ? badge("paused", "stored calls paused") : nothing}
    ${turn ? badge(turn.for_ms < 1_000 ? "info" : "warning", running) : nothing}
    <span class="quiet">on ${node}, shard ${shard}, ${count(bytes, "byte")}</span>`;
}

function inline(value) {
  const json = JSON.stringify(value);
  const rest = json.length > INLINE_CHARACTERS_MAX ? "…" : "";
  return html`<code>${json.slice(0, INLINE_CHARACTERS_MAX)}${rest}</code>`;
}

function storedCalls(target, { time_ms: now, may_change, calls, has_more_calls }) {
  const note = (text) => (text ? html`<div class="quiet">${text}</div>` : nothing);
  const row = (call) => [
    html`${call.role} <b title=${call.job_id ?? nothing}>${subject(call)}</b>
      <code class="quiet id" title=${call.id}>${call.id}</code>`,
    html`<code>${call.method}</code> ${inline(call.arguments)}
      ${note(call.period_ms ? `every ${duration(call.period_ms)}` : call.schedule)}`,
    html`${badge(call.state, words(call.state))}
      ${note(call.ending ? "ending" : call.next_ms && `due ${moment(call.next_ms, now)}`)}`,
    call.created_ms && duration(Math.max(now - call.created_ms, 0)),
    number(call.attempts),
    call.last_error ? badge("error", call.last_error) : "",
    may_change ? repairButtons(target, call) : nothing,
  ];
  const columns = ["Call", "Runs", "State", "Age", "Attempts", "Last error", ""];
  return html`<div class="calls">${table("Stored calls", columns, calls.map(row))}</div>
    ${note(has_more_calls && "Further stored calls can follow.")}`;
}

function subject({ role, name, peer }) {
  return name ?? `${role === "ask" ? "to" : "from"} ${peer ?? "outside"}`;
}

function repairButtons(target, call) {
  const { id, role } = call;
  const button = (verb, text, click) => {
    const title = `${verb} the ${role} ${subject(call)} of`;
    const question = { title, text, verb: `${verb} ${role}` };
    const ask = () => click(question);
    return html`<button aria-label=${question.verb} @click=${ask}>${verb}</button>`;
  };
  const restart = (question) => repair(target, { restart_call: id }, question);
  const discard = (question) => repair(target, { discard_call: id }, question);
  const correct = (question) =>
    edit({
      ...question,
      title: `${question.title} ${target.kind} ${target.key}`,
      json: JSON.stringify(call.arguments, null, 2),
      async submit(json) {
        await change("correct-call", { ...target, id }, json);
      },
    });
  const canRestart = role !== "ask" && call.state !== "waiting";
  // An ask can be corrected or discarded only after its message is discarded.
  const canCorrect = role !== "ask" || call.state === "paused";
  return html`<div class="buttons">
    ${canRestart ? button("Restart", "It starts again from its first attempt.", restart) : nothing}
    ${canCorrect ? button("Correct", "It starts again with these arguments.", correct) : nothing}
    ${canCorrect ? button("Discard", CONSEQUENCES[role], discard) : nothing}
  </div>`;
}

function rowPage(collections, { collection, follows, error, entries = [], next }) {
  const { path, is_log } = collection;
  const choice = (other) => {
    const text = `${other.path} (${number(other.entries)})`;
    const choose = () => turnPage({ rows: { path: other.path } });
    return other.path === path ? html`<b>${text}</b>` : link(text, choose);
  };
  const button = (text, after) =>
    html`<button @click=${() => turnPage({ rows: { path, after } })}>${text}</button>`;
  const row = ({ key, raw_key, value }) =>
    html`<tr><td>${raw_key ?? inline(key)}</td><td>${inline(value)}</td></tr>`;
  const hasMore = entries.length < collection.entries;
  return html`<h3>Maps and logs</h3>
    <p class="badges">
      ${collections.slice(0, COLLECTIONS_MAX).map(choice)}
      ${follows ? badge("running", "following") : nothing}
    </p>
    ${error ? html`<p class="quiet">${sentence(error)}</p>` : nothing}
    <table aria-label="Entries"><tbody>${entries.map(row)}</tbody></table>
    <div class="buttons">
      ${hasMore ? button("First entries", "") : nothing}
      ${hasMore && next && !follows ? button("Next entries", next) : nothing}
      ${is_log && !follows ? button("Follow", undefined) : nothing}
    </div>`;
}

function actions(target, { tag, place }) {
  const text =
    "Its state, its entries, its timers and its messages to itself go for good, " +
    "after the messages in its inbox have run. Its jobs stay.";
  const remove = () => repair(target, "delete", { title: "Delete", text, verb: "Delete" });
  const methods = findKind(target.kind)?.methods ?? [];
  const caller = (method) =>
    html`<button @click=${() => call(target, method)}>Call ${method.name}</button>`;
  return html`${tag ? html`<button @click=${() => editState(target)}>Edit state</button>` : nothing}
    ${methods.map(caller)}
    ${pauseButton(target, !place?.paused)}
    <button @click=${remove}>Delete</button>`;
}

function editState(target) {
  const open = ({ text: json, tag }) =>
    edit({
      title: `Edit ${target.kind} ${target.key}`,
      text: "The edit fails if the state has changed meanwhile, or does not fit its type.",
      verb: "Save",
      json,
      async submit(json) {
        await change("state", { ...target, tag }, json);
      },
    });
  getState(target).then(open, report);
}

function call(target, method) {
  const blanks = Object.fromEntries(method.parameters.map(([name]) => [name, null]));
  edit({
    title: `Call ${target.kind} ${target.key}`,
    text: html`<code>${signature(method)}</code>`,
    verb: "Call",
    json: JSON.stringify(blanks, null, 2),
    async submit(json) {
      const { reply } = await change("call", { ...target, method: method.name }, json);
      return html`<p>The reply:</p>${jsonBlock("Reply", reply)}`;
    },
  });
}
