// A repair run: calls one method of each entity in a list, after a preview.

import { html, nothing, render } from "./vendor/lit-html.js";
import { postText } from "./api.js";
import { blankArguments, count, number, signature } from "./format.js";
import { note, problem } from "./parts.js";
import { sendEach } from "./repairs.js";
import { can, compare } from "./state.js";

const PREVIEWED_KEYS = 20;
const ADVICE =
  "Resuming repeats no call. Where the method has returned an error, this run keeps that reply.";

/** The run of each kind that has not reached all its entities. It survives a reload. */
const unfinished = {
  get: (kind) => guarded(() => JSON.parse(sessionStorage.getItem(`ordu-run:${kind}`))),
  set: (kind, run) => guarded(() => sessionStorage.setItem(`ordu-run:${kind}`, JSON.stringify(run))),
};

function guarded(useStorage) {
  try {
    return useStorage();
  } catch {
    // The browser forbids storage. The report still names the run.
    return null;
  }
}

/** `onChange` is called when a run has ended or stopped. */
export function runButton({ name: kind, methods }, keys, onChange) {
  const writes = methods.filter(({ only_reads, is_log }) => !only_reads && !is_log);
  if (!can("repair") || writes.length === 0) return nothing;
  const click = () => {
    render(nothing, document.getElementById("run"));
    // Beginning again under a new name would call some entities twice.
    choose({ kind, methods: writes, keys: keys.toSorted(compare), onChange, ...unfinished.get(kind) });
  };
  return html`<button @click=${click}>Call a method of these</button>`;
}

function show(title, content) {
  const dialog = document.getElementById("run");
  render(html`<h2 id="run-title">${title}</h2>${content}`, dialog);
  if (!dialog.open) dialog.showModal();
}

function closeButton(text) {
  const close = () => document.getElementById("run").close();
  return html`<button type="button" @click=${close}>${text}</button>`;
}

/** Asks for the method and its arguments. The console checks them, and names the run. */
function choose(run, error) {
  const { kind, methods, keys, method = methods[0].name } = run;
  const blanks = (name) => blankArguments(methods.find((other) => other.name === name));
  const pick = ({ target }) => (target.form.elements.json.value = blanks(target.value));
  const submit = async (event) => {
    event.preventDefault();
    const { method, json, resumed } = Object.fromEntries(new FormData(event.target));
    const chosen = { ...run, method, json, resumed };
    await postText("plan-run", { kind, method, run: resumed.trim() }, json).then(
      (planned) => preview({ ...chosen, name: planned.run }),
      (error) => choose(chosen, error.message),
    );
  };
  const option = (other) =>
    html`<option value=${other.name} ?selected=${other.name === method}>${signature(other)}</option>`;
  show(
    `Call a method of ${count(keys.length, "entity", "entities")}`,
    html`<form @submit=${submit}>
      <label>Method <select name="method" @change=${pick}>${methods.map(option)}</select></label>
      <label>Arguments, as JSON
        <textarea name="json" rows="5" spellcheck="false" .value=${run.json ?? blanks(method)}></textarea>
      </label>
      <label>To resume an earlier run, its name
        <input name="resumed" type="text" autocomplete="off" .value=${run.resumed ?? ""}>
      </label>
      ${note(run.resumed && "This resumes an earlier run. For a new one, remove its name.")}
      <div role="alert">${problem(error)}</div>
      <div class="buttons">${closeButton("Cancel")} <button class="primary">Preview</button></div>
    </form>`,
  );
}

function preview(run) {
  const { kind, keys, method, json, name } = run;
  const rest = keys.length - PREVIEWED_KEYS;
  show(
    `Call ${method} of ${count(keys.length, "entity", "entities")}?`,
    html`<p>${kind} ${keys.slice(0, PREVIEWED_KEYS).join(", ")}${rest > 0 ? `, and ${number(rest)} more` : ""}</p>
      <pre>${json}</pre>
      <p><span>The name of this run is <code>${name}</code>. Keep it: under this name, the call takes
        effect only once on each entity, and one that has had it counts as a success. You can resume
        until the kind forgets idempotency keys, by default for a day.</span></p>
      <div class="buttons">
        <button autofocus @click=${() => choose(run)}>Back</button>
        <button class="primary danger" @click=${() => carryOut(run)}>Begin</button>
      </div>`,
  );
}

async function carryOut(run) {
  const { kind, keys, method, json, name } = run;
  const dialog = document.getElementById("run");
  const requests = keys.map((key) => ({ entity: { kind, key }, json }));
  let isStopped = false;
  // Escape stops the run too, because nobody would see its report. It then opens the dialog again.
  const goesOn = (done) => {
    isStopped ||= !dialog.open;
    show(
      `Run ${name}`,
      html`<p><progress max=${keys.length} value=${done} aria-label="Progress"></progress>
          ${number(done)} of ${number(keys.length)}</p>
        <div class="buttons"><button @click=${() => (isStopped = true)}>Stop</button></div>`,
    );
    return !isStopped;
  };
  unfinished.set(kind, { method, json, resumed: name });
  const { title, remarks } = await sendEach("call", { method, run: name }, requests, goesOn);
  if (remarks.length === 0) unfinished.set(kind, null);
  run.onChange();
  const row = ([subject, text]) => html`<tr><td><b>${subject}</b></td><td>${text}</td></tr>`;
  const resume = html`<button class="primary" @click=${() => carryOut(run)}>Resume</button>`;
  show(
    isStopped ? `Stopped: ${title}` : title,
    html`${note(`This was the run ${name}. Each history records it.`)}
      ${note(remarks.length > 0 && ADVICE)}
      <table><tbody>${remarks.map(row)}</tbody></table>
      <div class="buttons">${closeButton("Close")} ${remarks.length > 0 ? resume : nothing}</div>`,
  );
}
