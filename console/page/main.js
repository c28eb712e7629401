// Connects the stream to the state, and the state to the parts of the page.

import { nothing, render } from "./vendor/lit-html.js";
import { follow, setToken } from "./api.js";
import { health } from "./alerts.js";
import { header, legend, timeline } from "./bars.js";
import { refreshDetail, search, select } from "./commands.js";
import { askToken } from "./dialogs.js";
import { entitySheet } from "./entity.js";
import { homeSheet, kindSheet } from "./kinds.js";
import { openList } from "./list.js";
import { panel } from "./panel.js";
import { drawRing } from "./ring.js";
import { addressOf, openSheet, refreshSheet } from "./sheet.js";
import { apply, changed, onChange, showsSheet, state } from "./state.js";

/** Follows the URL. Takes the token out of it, so that no bookmark or shared link has it. */
function readAddress() {
  // A token can contain a plus sign, which must not become a space.
  const parameters = new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B"));
  if (parameters.get("token")) setToken(parameters.get("token"));
  openSheet(parameters);
  if (state.sheet?.kind && !state.sheet.key) openList(state.sheet);
  const hash = addressOf(state.sheet).replace(/^#$/, "");
  history.replaceState(null, "", location.pathname + location.search + hash);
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
  readAddress();
  const title = showsSheet() ? "sheet-title" : "panel-title";
  requestAnimationFrame(() => document.getElementById(title)?.focus());
});

readAddress();
changed();
follow({
  onEvent(name, data) {
    apply(name, data);
    refreshDetail();
    refreshSheet();
  },
  onLost: (lost) => changed({ lost }),
  async askToken(wasWrong) {
    setToken(await askToken(wasWrong));
    // The list has failed without the token.
    changed({ list: null });
    readAddress();
  },
});
