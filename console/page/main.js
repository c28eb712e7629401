// Connects the stream to the state, and the state to the parts of the page.

import { nothing, render } from "./vendor/lit-html.js";
import { follow, setToken } from "./api.js";
import { controls, header, health, legend, timeline } from "./bars.js";
import { refreshDetail, search, select } from "./commands.js";
import { askToken } from "./dialogs.js";
import { entitySheet } from "./entity.js";
import { kindSheet } from "./kinds.js";
import { panel } from "./panel.js";
import { drawRing } from "./ring.js";
import { openSheet, refreshSheet } from "./sheet.js";
import { apply, changed, onChange, state } from "./state.js";

/** Takes the token out of the address, so that no bookmark or reload has it. */
function readAddress() {
  // A token can contain a plus sign, which must not become a space.
  const token = new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B")).get("token");
  if (token) setToken(token);
  history.replaceState(null, "", location.pathname + location.search);
}

function sheet() {
  if (!state.sheet) return nothing;
  return state.sheet.key ? entitySheet() : kindSheet();
}

onChange(() => {
  const parts = state.cluster ? { legend, controls, panel, sheet, timeline } : {};
  const focused = document.activeElement;
  for (const [id, part] of Object.entries({ header, health, ...parts })) {
    render(part(), document.getElementById(id));
  }
  // Another template replaces all elements, for example when the content of a sheet has loaded.
  if (focused && !focused.isConnected) document.getElementById(focused.id)?.focus();
  if (!state.cluster) return;
  document.body.classList.toggle("stale", state.lost !== null);
  const title = `${state.cluster.cluster} · Ordu`;
  if (document.title !== title) document.title = title;
  if (!state.sheet) drawRing();
});

addEventListener("keydown", (event) => {
  if (document.querySelector("dialog[open]") || event.ctrlKey || event.metaKey) return;
  if (event.key === "/" && event.target.type !== "search") {
    event.preventDefault();
    document.getElementById("search").select();
    document.getElementById("search").focus();
  } else if (event.key === "Escape") {
    // Otherwise the browser also clears the search.
    event.preventDefault();
    if (state.selected) select(null);
    else if (state.sheet) openSheet(null);
    else search("");
  }
});
addEventListener("hashchange", readAddress);

readAddress();
changed();
follow({
  onEvent(name, data) {
    apply(name, data);
    refreshDetail();
    refreshSheet();
  },
  onLost: (lost) => changed({ lost }),
  askToken,
});
