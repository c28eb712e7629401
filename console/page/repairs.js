// Sends the changes that an operator makes on the sheet of a kind or an entity.

import { html } from "./vendor/lit-html.js";
import { postText } from "./api.js";
import { confirm, notify, showFailures } from "./dialogs.js";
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

/**
 * Sends one request for each `{entity, json}`, as long as `goesOn` agrees, which gets the number of
 * finished ones. Returns a summary, and a remark on each request that has not succeeded.
 */
export async function sendEach(path, query, requests, goesOn) {
  const remarks = [];
  let [done, unanswered] = [0, 0];
  for (; done < requests.length && unanswered < OUTAGE_FAILURES && goesOn(done); done++) {
    const { entity, json } = requests[done];
    const name = `${entity.kind} ${entity.key}`;
    try {
      const { is_err, reply } = await postText(path, { ...entity, ...query }, json);
      if (is_err) remarks.push([name, `the method has returned ${JSON.stringify(reply)}`]);
      unanswered = 0;
    } catch (error) {
      unanswered = OUTAGE_CODES.includes(error.code) ? unanswered + 1 : 0;
      remarks.push([name, error.message]);
    }
  }
  const title = `${number(done - remarks.length)} of ${number(requests.length)} succeeded`;
  const rest = requests.length - done;
  if (rest > 0) remarks.push([`the last ${number(rest)}`, "not attempted"]);
  return { title, remarks };
}

/** Sends one request for each `{entity, body}`, and then names each one that has not succeeded. */
export async function changeEach(path, changes) {
  const requests = changes.map(({ entity, body }) => ({ entity, json: JSON.stringify(body) }));
  const { title, remarks } = await sendEach(path, {}, requests, (done) => {
    notify(`Working on ${number(done + 1)} of ${number(requests.length)}…`);
    return true;
  });
  if (remarks.length === 0) notify(title);
  else showFailures({ title, remarks });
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
