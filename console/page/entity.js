// The sheet of one entity, and the repairs that an operator can make there.

import { html, nothing } from "./vendor/lit-html.js";
import { getState, postText } from "./api.js";
import { confirm, edit, notify } from "./dialogs.js";
import { badge, count, duration, mark, moment, number, sentence } from "./format.js";
import { entityLink, findKind, sheetTitle, signature } from "./kinds.js";
import { jsonBlock, link, table } from "./parts.js";
import { loadSheet, turnPage } from "./sheet.js";
import { state } from "./state.js";

const INLINE_CHARACTERS_MAX = 500;
const COLLECTIONS_MAX = 100;

const CONSEQUENCES = {
  retry: "Its pause ends, and it runs again now.",
  timer: "It does not fire any more.",
  job: "No further attempt begins. The entity learns whether the job may have had an effect.",
  message: "It never takes effect, and its sender gets no reply.",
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
    ${problem(entity.problem)} ${problem(entity.place?.timer_failure)}
    <div class="buttons">${entity.may_change ? actions({ kind, key }, entity) : nothing}</div>
    ${work({ kind, key }, entity)}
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
  const { awake, node, shard, turn, waiting } = place;
  const running = turn && `runs ${turn.runs} for ${duration(turn.for_ms)}, ${number(waiting)} wait`;
  return html`${badge(awake ? "awake" : "asleep")}
    ${turn ? badge(turn.for_ms < 1_000 ? "info" : "warning", running) : nothing}
    <span class="quiet">on ${node}, shard ${shard}, ${count(bytes, "byte")}</span>`;
}

function inline(value) {
  const json = JSON.stringify(value);
  const rest = json.length > INLINE_CHARACTERS_MAX ? "…" : "";
  return html`<code>${json.slice(0, INLINE_CHARACTERS_MAX)}${rest}</code>`;
}

/** Returns the tables of the jobs, the messages and the timers. */
function work(target, { time_ms: now, may_change, jobs, inbox, has_more_messages, timers }) {
  const runs = (call) => html`<code>${call.method}</code> ${inline(call.arguments)}`;
  const failure = (text) => (text ? badge("error", text) : "");
  const buttons = (sort, name, canRetry) => {
    const button = (action, verb, text) => {
      const title = `${verb} the ${sort} ${sort === "message" ? "to" : `${name} of`}`;
      const question = { title, text, verb: `${verb} ${sort}` };
      const click = () => repair(target, { [`${action}_${sort}`]: name }, question);
      return html`<button aria-label=${question.verb} @click=${click}>${verb}</button>`;
    };
    if (!may_change) return nothing;
    return html`<div class="buttons">
      ${canRetry ? button("retry", "Retry", CONSEQUENCES.retry) : nothing}
      ${button("cancel", "Cancel", CONSEQUENCES[sort])}
    </div>`;
  };
  const job = (job) => [
    html`<span title=${job.id}>${job.name}</span>`,
    runs(job),
    number(job.attempts),
    job.retry_ms ? moment(job.retry_ms, now) : job.ending ? "ending" : "running",
    failure(job.failure),
    buttons("job", job.name, job.failure),
  ];
  const message = (message) => [
    message.sender ?? "outside",
    runs(message),
    message.sent_ms && moment(message.sent_ms, now),
    failure(message.failure),
    buttons("message", message.id, message.failure),
  ];
  const timer = (timer) => [
    timer.name,
    runs(timer),
    moment(timer.due_ms, now),
    timer.period_ms ? `every ${duration(timer.period_ms)}` : (timer.schedule ?? "no"),
    failure(timer.retry_ms && `failed, again ${moment(timer.retry_ms, now)}`),
    buttons("timer", timer.name, timer.retry_ms),
  ];
  return html`
    ${table("Jobs", ["Name", "Runs", "Attempts", "Next", "Last failure", ""], jobs.map(job))}
    ${table("Inbox", ["From", "Runs", "Sent", "Last failure", ""], inbox.map(message))}
    ${has_more_messages ? html`<p class="quiet">Further messages can follow.</p>` : nothing}
    ${table("Timers", ["Name", "Runs", "Due", "Repeats", "", ""], timers.map(timer))}`;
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

function actions(target, { tag }) {
  const text = "Its state, its entries and its timers go for good. Its jobs and messages stay.";
  const remove = () => repair(target, "delete", { title: "Delete", text, verb: "Delete" });
  const methods = findKind(target.kind)?.methods ?? [];
  const caller = (method) =>
    html`<button @click=${() => call(target, method)}>Call ${method.name}</button>`;
  return html`${tag ? html`<button @click=${() => editState(target)}>Edit state</button>` : nothing}
    ${methods.map(caller)}
    <button @click=${remove}>Delete</button>`;
}

/** Sends a change, and shows its effect. Returns the outcome. */
async function change(path, query, json) {
  const outcome = await postText(path, query, json);
  notify(outcome.text);
  loadSheet();
  return outcome;
}

const report = (error) => notify(error.message, true);

async function repair(target, body, question) {
  const title = `${question.title} ${target.kind} ${target.key}?`;
  if (await confirm({ ...question, title })) {
    await change("repair", target, JSON.stringify(body)).catch(report);
  }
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
