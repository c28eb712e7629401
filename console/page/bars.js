// The parts around the ring: header and legend.

import { html, nothing } from "./vendor/lit-html.js";
import { changeToken, search, type } from "./commands.js";
import { badge, number } from "./format.js";
import { link } from "./parts.js";
import { state } from "./state.js";

const STATES = ["running", "waiting", "failing", "stranded", "quarantined"];

export function header() {
  const { cluster, lost, query } = state;
  const enter = (event) => {
    if (event.key !== "Enter") return;
    requestAnimationFrame(() => document.querySelector("#panel .results :is(a, button)")?.focus());
  };
  return html`
    <img src="page/icon.svg" alt="Ordu" width="24" height="24">
    <h1>${cluster?.cluster ?? "Ordu"}</h1>
    ${cluster?.entities.kinds.length > 0 ? navigation() : ""}
    ${cluster ? html`<span class="freshness">${lost ? badge("stale") : "live"}</span>` : ""}
    ${cluster ? html`<span class="quiet">seen from node ${cluster.observer}</span>` : ""}
    ${access()}
    <input id="search" type="search" placeholder="Search by key or name  ( / )"
      aria-label="Search" autocomplete="off" spellcheck="false" .value=${query}
      @input=${(event) => type(event.target.value)} @keydown=${enter}>`;
}

/** Says whose token the page uses, and whether it can change anything. */
function access() {
  if (!state.access) return nothing;
  const { name, level, hasToken } = state.access;
  const rights = level === "operator" ? "" : "read-only";
  return html`<span id="access" class="quiet">
    ${[hasToken && name, rights].filter(Boolean).join(", ")}
    ${hasToken ? link("Change token", changeToken) : nothing}
  </span>`;
}

function navigation() {
  return html`<nav>
    <a href="#" aria-current=${state.sheet !== null}>Entities</a>
    <a href="#cluster" aria-current=${state.sheet === null}>Cluster</a>
  </nav>`;
}

export function legend() {
  const entry = (word) =>
    html`<button class="plain" @click=${() => search(`state:${word}`)}>
      ${badge(word, `${number(state.counts[word] ?? 0)} ${word}`)}
    </button>`;
  const subject = html`<span class="quiet">Children and shards:</span>`;
  return [state.shards.size > 0 ? subject : nothing, STATES.map(entry)];
}
