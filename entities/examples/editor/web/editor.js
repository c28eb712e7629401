// An ordinary Yjs client. Nothing in it is specific to Ordu.

import { keymap } from "@codemirror/view";
import { EditorView, minimalSetup } from "codemirror";
import { yCollab, yUndoManagerKeymap } from "y-codemirror.next";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";

const COLORS = ["#2563eb", "#c2410c", "#15803d", "#9333ea", "#be185d", "#0e7490"];

const query = new URLSearchParams(location.search);
const title = query.get("document") ?? "notes";
const doc = new Y.Doc();
const name = query.get("name") ?? `Guest ${doc.clientID % 100}`;
const color = COLORS[[...name].reduce((sum, letter) => sum + letter.codePointAt(0), 0) % COLORS.length];

// The tabs of one browser would otherwise also talk to each other directly.
const server = `ws://${location.host}/documents`;
const provider = new WebsocketProvider(server, encodeURIComponent(title), doc, { disableBc: true });
provider.awareness.setLocalStateField("user", { name, color, colorLight: `${color}33` });

const status = document.querySelector("#status");
document.querySelector("#title").textContent = title;
provider.on("status", (event) => (status.textContent = `${event.status} (${location.host})`));

// The close code of a refusal tells the provider not to reconnect.
provider.on("closed", (event) => {
  status.className = "refused";
  status.textContent = `Not saved: ${event.reason}. Copy your changes, and reload the page.`;
});

function showUsers() {
  const users = [...provider.awareness.getStates().values()].flatMap((state) => state.user ?? []);
  const badges = users.map((user) => {
    const badge = document.createElement("span");
    badge.textContent = user.name;
    badge.style.backgroundColor = user.color;
    return badge;
  });
  document.querySelector("#users").replaceChildren(...badges);
}
provider.awareness.on("change", showUsers);
showUsers();

const collaboration = yCollab(doc.getText("text"), provider.awareness);
const extensions = [keymap.of(yUndoManagerKeymap), minimalSetup, EditorView.lineWrapping, collaboration];
new EditorView({ extensions, parent: document.querySelector("main") }).focus();
