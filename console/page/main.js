// Connects the stream to the state, and the state to the parts of the page.

import { nothing, render } from "./vendor/lit-html.js";
import { readPanel, writeAddress } from "./address.js";
import { follow, getAccess, setToken } from "./api.js";
import { health } from "./alerts.js";
import { header, legend } from "./bars.js";
import { refreshDetail, search, select, showPanel } from "./commands.js";
import { askToken, notify } from "./dialogs.js";
import { entitySheet } from "./entity.js";
import { timeline } from "./events.js";
import { homeSheet, kindSheet } from "./kinds.js";
import { openList } from "./list.js";
import { panel } from "./panel.js";
import { drawRing } from "./ring.js";
import { openSheet, refreshSheet } from "./sheet.js";
import { apply, changed, onChange, showsSheet, state } from "./state.js";

/** Follows the URL. Takes the token out of it, so that no bookmark or shared link has it. */
function readAddress() {
  // A token can contain a plus sign, which must not become a space.
  const parameters = new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B"));
  if (parameters.get("token")) setToken(parameters.get("token"));
  openSheet(parameters);
  if (state.sheet?.kind && !state.sheet.key) openList(state.sheet);
  showPanel(readPanel(parameters));
  writeAddress(false);
}

/** Returns the name and the incarnation of the node that serves the page. */
function observer() {
  const id = state.cluster?.observer;
  return { id, incarnation: state.cluster?.members.find((it) => it.id === id)?.incarnation };
}

/** Loads what depends on the cluster. `before` is the observer before the page has reconnected. */
function handleConnection(before) {
  const now = observer();
  if (before.incarnation && before.id === now.id && before.incarnation !== now.incarnation) {
    notify(`Node ${now.id} has restarted, so the page shows what the cluster still remembers.`);
  }
  showPanel(state);
  getAccess().then((access) => changed({ access }), () => {});
}

function sheet() {
  if (!showsSheet()) return nothing;
  if (state.sheet.key) return entitySheet();
  return state.sheet.kind ? kindSheet() : homeSheet();
}

onChange(() => {
  // The page of an entity is about that entity alone, until the user searches or selects.
  const isEntity = showsSheet() && Boolean(state.sheet.key);
  document.body.classList.toggle("entity", isEntity);
  document.body.classList.toggle("alone", isEntity && !state.selected && !state.query.trim());
  const parts = state.cluster ? { legend, panel, sheet, timeline } : {};
  const focused = document.activeElement;
  for (const [id, part] of Object.entries({ header, health, ...parts })) {
    render(part(), document.getElementById(id));
  }
  // Another template replaces all elements, for example when the content of a sheet has loaded.
  if (focused && !focused.isConnected) document.getElementById(focused.id)?.focus();
  if (!state.cluster) return;
  document.body.classList.toggle("stale", state.lost !== null);
  const subject = [state.sheet?.kind, state.sheet?.key].join(" ").trim();
  const title = [subject, state.cluster.cluster, "Ordu"].filter(Boolean).join(" · ");
  if (document.title !== title) document.title = title;
  if (!showsSheet()) drawRing();
});

addEventListener("keydown", (event) => {
  if (document.querySelector("dialog[open]") || event.ctrlKey || event.metaKey) return;
  if (event.key === "/" && !event.target.matches("input")) {
    event.preventDefault();
    document.getElementById("search").select();
    document.getElementById("search").focus();
  } else if (event.key === "Escape") {
    // Otherwise the browser also clears the search.
    event.preventDefault();
    if (state.selected) select(null);
    else if (state.sheet?.kind) location.hash = "";
    else search("");
  }
});
addEventListener("hashchange", () => {
  // The question was about what the page showed before.
  document.getElementById("confirm").close();
  readAddress();
  const title = showsSheet() && !state.selected ? "sheet-title" : "panel-title";
  requestAnimationFrame(() => document.getElementById(title)?.focus());
});

readAddress();
changed();
follow({
  onEvent(name, data) {
    const isConnected = state.cluster && !state.lost;
    const before = observer();
    apply(name, data);
    if (!isConnected) handleConnection(before);
    refreshDetail();
    refreshSheet();
  },
  onLost: (lost) => changed({ lost }),
  async askToken(error) {
    setToken(await askToken({ error }));
    // The list has failed without the token.
    changed({ list: null });
    readAddress();
  },
});
