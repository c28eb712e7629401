// Undoes a bad deploy: lists the entities that have changed, and restores them from a backup.

import { html, nothing, render } from "./vendor/lit-html.js";
import { get, getExport, overwrite } from "./api.js";
import { notify, showResult } from "./dialogs.js";
import { count, number } from "./format.js";
import { entityLink, note } from "./parts.js";
import { report } from "./repairs.js";
import { can, changed, compare, state } from "./state.js";

const KEYS_PER_REQUEST = 1_000;
const KEYS_SHOWN = 200;

const entities = (amount) => count(amount, "entity", "entities");

export function recentChanges(kind) {
  const submit = (event) => {
    event.preventDefault();
    listChanged(kind.name, new Date(event.target.elements.since.value).getTime());
  };
  return html`<h3>Recent changes</h3>
    <form class="buttons" @submit=${submit}>
      <label for="since">Changed since</label>
      <input id="since" type="datetime-local" step="1" required>
      <button>List</button>
      <span class="quiet">${Intl.DateTimeFormat().resolvedOptions().timeZone} time</span>
    </form>
    ${state.changes ? changeList(kind, state.changes) : nothing}`;
}

async function listChanged(kind, since) {
  const changes = { since, keys: [], isDone: false };
  changed({ changes });
  try {
    for (let after = ""; after !== null && state.changes === changes; changed()) {
      const query = { kind, after, limit: KEYS_PER_REQUEST, changed_since: since };
      const page = await get("keys", query);
      changes.keys.push(...page.keys);
      after = page.next;
    }
    changes.keys.sort(compare);
    changes.isDone = true;
  } catch (error) {
    // A partial list would look like the whole damage.
    if (state.changes === changes) changed({ changes: null });
    report(error);
  }
}

function changeList({ name: kind, paused_shards, paused_count }, { since, keys, isDone }) {
  if (!isDone) return note(`Searching… ${number(keys.length)} so far.`);
  if (keys.length === 0) return note("No entity has changed since then.");
  const isPaused = paused_shards + paused_count > 0;
  const restore = html`<button class="danger" ?disabled=${!isPaused}
    @click=${() => askForBackup(kind, keys)}>Restore from a backup</button>`;
  const item = (key) => html`<li>${entityLink({ kind, key }, key)}</li>`;
  return html`<div class="buttons">
      <b class="grow">${entities(keys.length)} changed</b>
      ${can("repair") && !isPaused ? note("To restore, pause the kind first.") : nothing}
      ${exportButton("Export these", { kind, changed_since: since })}
      ${can("repair") ? restore : nothing}
    </div>
    <ul class="keys" aria-label="Changed entities">${keys.slice(0, KEYS_SHOWN).map(item)}</ul>
    ${note(keys.length > KEYS_SHOWN && `These are the first ${KEYS_SHOWN}.`)}`;
}

export function exportButton(text, query) {
  const save = async () => {
    notify("Exporting…");
    const { file, entities: exported, failed } = await getExport(query);
    const anchor = document.createElement("a");
    anchor.href = URL.createObjectURL(file);
    anchor.download = `${query.kind}${query.changed_since ? "-changed" : ""}.jsonl`;
    anchor.click();
    URL.revokeObjectURL(anchor.href);
    if (failed > 0) throw new Error(`the export lacks ${entities(failed)}, which it names`);
    notify(`exported ${entities(exported)}`);
  };
  return html`<button @click=${() => save().catch(report)}>${text}</button>`;
}

function askForBackup(kind, keys) {
  const dialog = document.getElementById("restore");
  const submit = (event) => {
    event.preventDefault();
    const fields = event.target.elements;
    const chosen = [...new Set(fields.chosen.value.split("\n").filter(Boolean))];
    dialog.close();
    restore(kind, chosen, fields.backup.files[0]).catch(report);
  };
  render(nothing, dialog);
  render(
    html`<form @submit=${submit}>
      <h2 id="restore-title">Restore entities of the kind ${kind}?</h2>
      <p>Their states, maps and logs are overwritten, so all changes since the backup are lost, even
        correct ones. Stored calls, idempotency keys and other entities stay as they are.</p>
      <label>Backup, from an export <input name="backup" type="file" required></label>
      <label>Keys; remove those that are not damaged
        <textarea name="chosen" rows="8" required .value=${keys.join("\n")}></textarea>
      </label>
      <div class="buttons">
        <button type="button" @click=${() => dialog.close()}>Cancel</button>
        <button class="primary danger">Overwrite</button>
      </div>
    </form>`,
    dialog,
  );
  dialog.showModal();
}

async function restore(kind, keys, file) {
  notify(`Restoring ${entities(keys.length)}…`);
  const { overwritten, failures, missing, mid_work } = await overwrite(kind, keys, file);
  const midWork = "restored, but it had unfinished work in the backup; check its state";
  showResult({
    title: `Restored ${number(overwritten)} of ${entities(keys.length)}`,
    isComplete: overwritten === keys.length,
    remarks: [
      ...failures,
      ...missing.map((key) => [key, "not in the backup, so it is unchanged"]),
      ...mid_work.map((key) => [key, midWork]),
    ],
  });
}
