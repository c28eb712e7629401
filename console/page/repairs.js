// Sends the changes that an operator makes on the sheet of a kind or an entity.

import { html } from "./vendor/lit-html.js";
import { postText } from "./api.js";
import { confirm, notify } from "./dialogs.js";
import { loadSheet } from "./sheet.js";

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
  return html`<button @click=${click}>${verb} ${kind ? "stored calls" : "all kinds"}</button>`;
}
