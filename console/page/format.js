// Numbers, times and statuses as text. Templates insert all values as text, never as HTML.

import { html } from "./vendor/lit-html.js";

export const number = new Intl.NumberFormat("en").format;

const NO_BREAK_SPACE = "\u00a0";

export function count(amount, one, many = `${one}s`) {
  return `${number(amount)} ${amount === 1 ? one : many}`;
}

export function seconds(ms) {
  return `${(ms / 1000).toFixed(1)} s`;
}

export function duration(ms) {
  const units = [[86_400_000, "d"], [3_600_000, "h"], [60_000, "min"], [1_000, "s"]];
  const [length, unit] = units.find(([length]) => 2 * length <= ms) ?? [1, "ms"];
  return `${number(ms < 10 ? ms : Math.round(ms / length))} ${unit}`;
}

export function moment(atMs, nowMs) {
  const text = atMs < nowMs ? `${duration(nowMs - atMs)} ago` : `in ${duration(atMs - nowMs)}`;
  return text.replaceAll(" ", NO_BREAK_SPACE);
}

export function time(ms) {
  return new Date(ms).toTimeString().slice(0, 8);
}

export function date(ms) {
  return new Date(ms).toLocaleDateString("sv");
}

export const TIME_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** Swedish happens to write dates as ISO 8601 does. */
export function dateTime(ms) {
  return new Date(ms).toLocaleString("sv");
}

export function signature({ name, parameters }) {
  return `${name}(${parameters.map((parameter) => parameter.join(": ")).join(", ")})`;
}

/** Returns the JSON in which an operator fills in the arguments of a method. */
export function blankArguments({ parameters }) {
  return JSON.stringify(Object.fromEntries(parameters.map(([name]) => [name, null])), null, 2);
}

export function words(snakeCase) {
  return snakeCase.replaceAll("_", " ");
}

export function sentence(text) {
  return /[.!?]$/.test(text) ? text : `${text}.`;
}

const NAME_LENGTH_MAX = 80;

/** Leaves out the middle of a long name, because names differ at either end. */
export function abbreviate(name) {
  const letters = [...name];
  if (letters.length <= NAME_LENGTH_MAX) return name;
  const half = NAME_LENGTH_MAX / 2;
  return `${letters.slice(0, half).join("")}…${letters.slice(-half).join("")}`;
}

export function childName(child) {
  return abbreviate(child.name ?? `${child.kind} ${child.id.slice(0, 8)}`);
}

const TONES = new Map([
  ...["alive", "awake", "running", "open", "done"].map((word) => [word, "good"]),
  ...["suspect", "stranded", "warning", "stale"].map((word) => [word, "warning"]),
  ...["backing_off", "paused", "old", "failed"].map((word) => [word, "warning"]),
  ...["down", "quarantined", "error", "failing", "broken", "refused"].map((word) => [word, "error"]),
]);

/** Returns `good`, `info`, `warning` or `error`. Each tone has a colour and a shape. */
export function tone(word) {
  return TONES.get(word) ?? "info";
}

export function badge(word, text = word) {
  return html`<span class="badge ${tone(word)}"><i class="mark"></i>${text}</span>`;
}

/** Returns the shape of a severity, with its name for screen readers. */
export function mark(severity) {
  return html`<i class="mark ${tone(severity)}" role="img" aria-label=${severity}></i>`;
}

/** Returns the words that set a node apart from a healthy one. */
export function conditions(node) {
  const status = node.status === "alive" ? null : node.status;
  return [status, node.cordon, node.full && "full"].filter(Boolean);
}
