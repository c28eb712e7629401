// The list of the entities of a kind: its filter, its scan, and its table.

import { html, nothing } from "./vendor/lit-html.js";
import { get, getExport } from "./api.js";
import { notify } from "./dialogs.js";
import { count, dateTime, number, sentence, TIME_ZONE } from "./format.js";
import { entityLink, note, problem } from "./parts.js";
import { report } from "./repairs.js";
import { runButton } from "./run.js";
import { addressOf } from "./sheet.js";
import { changed, compare, state } from "./state.js";

/** Without a filter, the list shows this many entities until someone asks for all. */
const SAMPLE = 25;
const ENTITIES_PER_REQUEST = 1_000;
const ROWS_MAX = 200;

const entities = (amount) => count(amount, "entity", "entities");

/** Scans the kind, unless its list is already there, as after a look at one of its entities. */
export function openList(sheet) {
  if (state.list?.address !== addressOf(sheet)) scan(sheet, sheet.filter.length > 0);
}

/** Reads one page after another. Cancelling means not asking for the next one. */
async function scan(sheet, isWhole) {
  const query = [["kind", sheet.kind], ...sheet.filter];
  const list = { address: addressOf(sheet), query, keys: [], rows: [], scanned: 0 };
  Object.assign(list, { status: "scanning", isWhole });
  changed({ list });
  const limit = isWhole ? ENTITIES_PER_REQUEST : SAMPLE;
  for (let after = ""; list.status === "scanning" && state.list === list; changed()) {
    try {
      const page = await get("list", [...query, ["after", after], ["limit", limit]]);
      if (list.status !== "scanning") return;
      addPage(list, page);
      after = page.next;
      if (after === null) list.status = "complete";
      else if (!isWhole) list.status = "sample";
    } catch (error) {
      Object.assign(list, { status: "failed", error: error.message });
    }
  }
}

/** Shows what a run has done, unless the operator has gone on to another list. */
function rescan(list) {
  if (state.list === list) changed({ list: null });
  if (state.sheet?.kind && !state.sheet.key && !state.list) scan(state.sheet, true);
}

function addPage(list, page) {
  list.keys.push(...page.entities.map(({ key }) => key));
  list.scanned += page.scanned;
  for (const name of ["absent_paths", "absent_values"]) {
    list[name] = page[name].filter((item) => list[name]?.includes(item) ?? true);
  }
  const latestFirst = (a, b) => (b.changed_ms ?? 0) - (a.changed_ms ?? 0);
  list.rows = [...list.rows, ...page.entities].sort(latestFirst).slice(0, ROWS_MAX);
}

export function entityList(kind) {
  const { list, sheet } = state;
  const columns = [...new Set(list.rows.flatMap(({ fields }) => fields.map(([name]) => name)))];
  return html`<h3>Entities</h3>
    ${filterForm(sheet, columns)} ${conditions(sheet)}
    <div class="buttons">
      <span class="grow" role="status">${progress(list)}</span> ${listButtons(kind, list)}
    </div>
    ${list.error ? problem(sentence(list.error)) : nothing} ${typos(list)}
    ${list.rows.length > 0 ? grid(kind.name, columns, list.rows) : nothing}
    ${note(list.keys.length > ROWS_MAX && `These are the ${ROWS_MAX} that have changed last.`)}`;
}

/** A list must not pass for the answer to a misspelt question. */
function typos({ status, scanned, absent_paths: paths, absent_values: values }) {
  if (status !== "complete" || scanned === 0) return nothing;
  const nested = "A nested field is written as in purchase.customer.";
  return paths.length > 0
    ? paths.map((path) => problem(`No entity has a field "${path}". ${nested}`))
    : values.map((value) => problem(`No entity has "${value}". Case and spaces matter.`));
}

function progress({ status, keys, scanned }) {
  const found = `${number(keys.length)} of ${entities(scanned)}`;
  const texts = {
    scanning: `Scanning… found ${found} so far.`,
    sample: `A sample of ${entities(scanned)}.`,
    complete: html`<b>Found ${found}.</b>`,
  };
  return texts[status] ?? `Incomplete: the scan has stopped after ${entities(scanned)}.`;
}

function listButtons(kind, list) {
  const button = (text, click) => html`<button @click=${click}>${text}</button>`;
  const cancel = () => changed({ list: Object.assign(list, { status: "cancelled" }) });
  if (list.status === "scanning") return button("Cancel scan", cancel);
  // A repair of a part of the list would look like one of all the damage.
  const isComplete = list.status === "complete" && list.keys.length > 0;
  return [
    button(list.status === "sample" ? "List all" : "Scan again", () => scan(state.sheet, true)),
    list.error ? nothing : button("Export", () => save(kind.name, list.query).catch(report)),
    isComplete ? runButton(kind, list.keys, () => rescan(list)) : nothing,
  ];
}

function filterForm(sheet, columns) {
  const submit = (event) => {
    event.preventDefault();
    const { field, relation, value } = event.target.elements;
    addCondition(sheet, "where", `${field.value.trim()}${relation.value}${value.value}`);
    event.target.reset();
  };
  const submitTime = (event) => {
    event.preventDefault();
    const { relation, time } = event.target.elements;
    addCondition(sheet, relation.value, `${new Date(time.value).getTime()}`);
  };
  return html`<form class="buttons" aria-label="Filter by a field" @submit=${submit}>
      <input name="field" type="text" list="fields" aria-label="Field" placeholder="Field" required>
      <datalist id="fields">${columns.map((name) => html`<option value=${name}></option>`)}</datalist>
      <select name="relation" aria-label="Comparison">
        <option value="=">is</option><option value="!=">is not</option>
      </select>
      <input name="value" type="text" aria-label="Value" placeholder="Value">
      <button>Filter</button>
    </form>
    <form class="buttons" aria-label="Filter by the time of change" @submit=${submitTime}>
      <select name="relation" aria-label="Side of the time">
        <option value="changed_since">Changed since</option>
        <option value="changed_before">Changed before</option>
      </select>
      <input name="time" type="datetime-local" step="1" aria-label="Time" required>
      <button>Filter</button> <span class="quiet">${TIME_ZONE} time</span>
    </form>`;
}

/** The filter is a part of the URL, so that it can go into a ticket. */
function addCondition(sheet, name, value) {
  const isReplaced = (other) => other[0] === name && (name !== "where" || other[1] === value);
  const filter = [...sheet.filter.filter((other) => !isReplaced(other)), [name, value]];
  location.hash = addressOf({ ...sheet, filter });
}

function conditions(sheet) {
  const fieldOf = ([name, value]) => (name === "where" ? value.split("=")[0] : name);
  const sorted = sheet.filter.toSorted((a, b) => compare(fieldOf(a), fieldOf(b)));
  const chip = (condition, index) => {
    const [name, value] = condition;
    const field = fieldOf(condition);
    const isAlternative = index > 0 && fieldOf(sorted[index - 1]) === field && !field.endsWith("!");
    const text =
      name === "where"
        ? value.replace(/!?=/, (sign) => (sign === "=" ? " is " : " is not "))
        : `${name.replace("_", " ")} ${dateTime(Number(value))}`;
    const filter = sheet.filter.filter((other) => other !== condition);
    return html`<li>${index === 0 ? "" : isAlternative ? "or" : "and"} ${text}
      <a href=${addressOf({ ...sheet, filter })} aria-label="Remove: ${text}">×</a></li>`;
  };
  if (sheet.filter.length === 0) return nothing;
  return html`<ul class="chips" aria-label="Filter">${sorted.map(chip)}</ul>`;
}

function grid(kind, columns, rows) {
  const row = ({ key, changed_ms, fields, problem: defect }) => {
    const cells = new Map(fields);
    return html`<tr>
      <td>${entityLink({ kind, key }, key)}</td>
      ${defect
        ? html`<td colspan=${Math.max(columns.length, 1)}>${problem(sentence(defect))}</td>`
        : columns.map((name) => html`<td>${cells.get(name)}</td>`)}
      <td class="time">${changed_ms ? dateTime(changed_ms) : nothing}</td>
    </tr>`;
  };
  const headings = ["Key", ...columns.map((name) => name || "State"), "Changed"];
  return html`<div class="grid" tabindex="0" role="group" aria-label="List">
    <table aria-label="Entities">
      <thead><tr>${headings.map((text) => html`<th scope="col">${text}</th>`)}</tr></thead>
      <tbody>${rows.map(row)}</tbody>
    </table>
  </div>`;
}

async function save(kind, query) {
  notify("Exporting…");
  const { file, entities: exported, failed } = await getExport(query);
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(file);
  anchor.download = `${kind}.jsonl`;
  anchor.click();
  URL.revokeObjectURL(anchor.href);
  if (failed > 0) throw new Error(`the export lacks ${entities(failed)}, which it names`);
  notify(`exported ${entities(exported)}`);
}
