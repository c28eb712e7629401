// Sends the changes that an operator makes on the sheet of a kind or an entity.

import { html } from "./vendor/lit-html.js";
import { postText } from "./api.js";
import { confirm, notify, showResult } from "./dialogs.js";
import { number } from "./format.js";
import { loadSheet } from "./sheet.js";

/** A bulk action gives up after this many timeouts or connection errors in a row. */
const OUTAGE_FAILURES = 5;
const OUTAGE_CODES = [undefined, "unavailable", "timed_out"];

/** Sends a change, and shows its effect. Returns the outcome. */
export async function change(path, query, json) {
  const outcome = await postText(path, query, json);
  notify(outcome.text);
  loadSheet();
  return outcome;
}

export const report = (error) => notify(error.message, true);

export async function repair(target, body, question) {
  const title = `${question.title} ${target.kind} ${target.key}?`;
  if (await confirm({ ...question, title })) {
    await change("repair", target, JSON.stringify(body)).catch(report);
  }
}

/** Sends one request for each `{entity, body}`, and then names each one that has not succeeded. */
export async function changeEach(path, requests) {
  const remarks = [];
  let unanswered = 0;
  for (const [index, { entity, body }] of requests.entries()) {
    const name = `${entity.kind} ${entity.key}`;
    if (unanswered === OUTAGE_FAILURES) {
      remarks.push([name, "not attempted"]);
      continue;
    }
    notify(`Working on ${number(index + 1)} of ${number(requests.length)}…`);
    try {
      await postText(path, entity, JSON.stringify(body));
      unanswered = 0;
    } catch (error) {
      unanswered = OUTAGE_CODES.includes(error.code) ? unanswered + 1 : 0;
      remarks.push([name, error.message]);
    }
  }
  const succeeded = requests.length - remarks.length;
  const title = `${number(succeeded)} of ${number(requests.length)} succeeded`;
  if (remarks.length === 0) notify(title);
  else showResult({ title, isComplete: false, remarks });
  loadSheet();
}

/** A target without a key is a whole kind, and an empty one is all kinds. */
export function pauseButton(target, pauses) {
  const { kind, key } = target;
  const [verb, path, text] = pauses
    ? ["Pause", "pause-calls", "No timer, message or job starts. Direct calls still run."]
    : ["Resume", "resume-calls", "Timers, messages and jobs run again."];
  const subject = key ? `${kind} ${key}` : kind ? `the kind ${kind}` : "all kinds";
  const click = async () => {
    if (await confirm({ title: `${verb} the stored calls of ${subject}?`, text, verb })) {
      await change(path, target, "{}").catch(report);
    }
  };
  const label = key ? "stored calls" : kind ? "kind" : "all kinds";
  return html`<button @click=${click}>${verb} ${label}</button>`;
}
