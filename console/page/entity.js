// The sheet of one entity, and the repairs that an operator can make there.

import { html, nothing } from "./vendor/lit-html.js";
import { getState } from "./api.js";
import { edit } from "./dialogs.js";
import { badge, blankArguments, count, duration, moment, number } from "./format.js";
import { sentence, signature, words } from "./format.js";
import { entityHistory } from "./history.js";
import { findKind, sheetTitle } from "./kinds.js";
import { entityLink, inline, jsonBlock, link, note, problem, step } from "./parts.js";
import { change, pauseButton, repair, report } from "./repairs.js";
import { turnPage } from "./sheet.js";
import { can, state } from "./state.js";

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
  const { entity, rows, steps, history } = state.sheetData ?? {};
  const mayChange = can("repair") && entity && !entity.error;
  const buttons = mayChange ? actions({ kind, key }, entity) : nothing;
  const title = sheetTitle(html`${entityLink({ kind })} ${key}`, buttons);
  if (!entity || entity.error) {
    return html`${title}<p class="quiet">${entity ? sentence(entity.error) : "Loading…"}</p>`;
  }
  return html`${title}
    <p class="badges">${status(entity)}</p>
    ${problem(entity.problem && sentence(entity.problem))}
    ${storedCalls({ kind, key }, entity, steps)}
    <div class="columns wide">
      <div>
        <h3>State</h3>
        ${entity.tag ? jsonBlock("State", entity.state, foldCollection) : note("None.")}
      </div>
      ${rows ? html`<div>${rowPage(entity.collections, rows)}</div>` : nothing}
    </div>
    ${entityHistory(history, entity.history)}
    ${mayChange ? methodButtons({ kind, key }) : nothing}`;
}

function status({ location, bytes, changed_ms, time_ms }) {
  if (!location) return badge("warning", "no owner has responded");
  const { awake, node, shard, turn, waiting, paused } = location;
  const running = turn && `runs ${turn.runs} for ${duration(turn.for_ms)}, ${number(waiting)} wait`;
  return html`${badge(awake ? "awake" : "asleep")}
    ${paused ? badge("paused", "stored calls paused") : nothing}
    ${turn ? badge(turn.for_ms < 1_000 ? "info" : "warning", running) : nothing}
    <span class="quiet">on node ${node}, shard ${shard} · ${count(bytes, "byte")}
      ${changed_ms ? `· changed ${moment(changed_ms, time_ms)}` : nothing}</span>`;
}

/** The entries of a map or a log are shown beside the state, and its header is only noise. */
function foldCollection(_, value) {
  if (typeof value?.$rows !== "string") return value;
  const type = "len" in value ? "map" : "log";
  const length = value.len ?? value.last - value.truncated;
  return `(${type} with ${count(length, "entry", "entries")})`;
}

function storedCalls(target, { time_ms: now, calls, has_more_calls }, steps) {
  if (calls.length === 0) return nothing;
  const isIdle = ({ role, last_error }) => role === "timer" && !last_error;
  const sorted = calls.toSorted((a, b) => isIdle(a) - isIdle(b));
  const item = (call) => html`<li>
    <div>
      <p class="line">
        <b title="id ${call.id}">${call.role} ${subject(call, entityLink)}</b>
        ${badge(call.state, words(call.state))}
      </p>
      <p><code>${call.method}</code> ${call.arguments === null ? "" : inline(call.arguments)}</p>
      ${call.last_error ? html`<p>${badge("error", call.last_error)}</p>` : nothing}
      ${note(progress(call, now))}
      ${call.has_steps ? jobSteps(call, steps.get(call.id)) : nothing}
    </div>
    ${can("repair") ? repairButtons(target, call) : nothing}
  </li>`;
  return html`<h3>Stored calls</h3>
    <ul class="rows" aria-label="Stored calls">${sorted.map(item)}</ul>
    ${note(has_more_calls && "The entity may have more stored calls.")}`;
}

/** `loaded` is missing if the entity has too many jobs to load the steps of all. */
function jobSteps({ id, name }, loaded) {
  const choose = (text) => link(text, () => turnPage({ job: id }));
  if (!loaded) return html`<p>${choose("Show steps")}</p>`;
  if (loaded.error) return note(sentence(loaded.error));
  const earlier = count(loaded.earlier, "earlier step");
  const more = state.sheet.job === id ? `${earlier}; see ordu steps.` : choose(earlier);
  return html`<div class="steps" role="group" aria-label="Steps of ${name}">
    ${note(loaded.earlier > 0 && more)}
    ${loaded.steps.map((own) => step(own, inline))}
  </div>`;
}

function progress(call, now) {
  const facts = [
    call.created_ms && `${duration(Math.max(now - call.created_ms, 0))} old`,
    call.attempts && count(call.attempts, "attempt"),
    call.ending ? "ending" : call.next_ms && `due ${moment(call.next_ms, now)}`,
    call.period_ms ? `every ${duration(call.period_ms)}` : call.schedule,
  ];
  const jobId = call.job_id ? html`<br>job id <code>${call.job_id}</code>` : nothing;
  return html`${facts.filter(Boolean).join(" · ")}${jobId}`;
}

/** Returns the parts of the name of a call. `show` formats its sender or receiver. */
function subject({ role, name, peer }, show = ({ kind, key }) => `${kind} ${key}`) {
  return name === null ? [role === "ask" ? "to " : "from ", peer ? show(peer) : "outside"] : [name];
}

function repairButtons(target, call) {
  const { id, role } = call;
  const button = (verb, text, click) => {
    const title = `${verb} the ${role} ${subject(call).join("")} of`;
    const isDestructive = verb === "Discard";
    const question = { title, text, verb: `${verb} ${role}`, isDestructive };
    const ask = () => click(question);
    return html`<button class=${isDestructive ? "danger" : nothing} aria-label=${question.verb}
      @click=${ask}>${verb}</button>`;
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

function actions(target, { tag, location }) {
  const text =
    "Its state, its entries, its timers and its messages to itself are deleted for good, " +
    "after the messages in its inbox have run. Its jobs stay.";
  const question = { title: "Delete", text, verb: "Delete", isDestructive: true };
  return html`${tag ? html`<button @click=${() => editState(target)}>Edit state</button>` : nothing}
    ${pauseButton(target, !location?.paused)}
    <button class="danger" @click=${() => repair(target, "delete", question)}>Delete</button>`;
}

function methodButtons(target) {
  const methods = findKind(target.kind)?.methods.filter(({ is_log }) => !is_log) ?? [];
  if (methods.length === 0) return nothing;
  const button = (method) =>
    html`<button @click=${() => call(target, method)}>Call ${method.name}</button>`;
  return html`<h3>Public methods</h3><div class="buttons">${methods.map(button)}</div>`;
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
  edit({
    title: `Call ${target.kind} ${target.key}`,
    text: html`<code>${signature(method)}</code>`,
    verb: "Call",
    json: blankArguments(method),
    async submit(json) {
      const { reply } = await change("call", { ...target, method: method.name }, json);
      return html`<p>The reply:</p>${jsonBlock("Reply", reply)}`;
    },
  });
}
