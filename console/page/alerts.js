// The health of the cluster: one short line for each sort of problem, which unfolds to the details.

import { html, nothing } from "./vendor/lit-html.js";
import { act, search, select } from "./commands.js";
import { listEvents } from "./events.js";
import { childName, dateTime, mark, sentence } from "./format.js";
import { entityLink, link } from "./parts.js";
import { can, state } from "./state.js";

const SUBJECTS_MAX = 3;

/** The problems whose children have a state with the same name. */
const STATES = ["failing", "stranded", "quarantined"];

export function health() {
  const { cluster, lost } = state;
  const line = (severity, text) =>
    html`<p class="problem ${severity}">${mark(severity)}<span>${text}</span></p>`;
  if (!cluster) return line("info", lost ? `Connecting: ${sentence(lost)}` : "Connecting…");
  if (lost) {
    const age = `This is the cluster at ${dateTime(cluster.time_ms)}.`;
    return line("warning", `Reconnecting: ${sentence(lost)} ${age}`);
  }
  const { ready, problems } = cluster.health;
  const down = cluster.members.filter(({ status }) => status === "down").map(({ id }) => id);
  if (ready && problems.length === 0) {
    const healthy = "The cluster reports no problems.";
    if (down.length === 0) {
      return html`<p class="problem"><i class="mark good"></i><span>${healthy}</span></p>`;
    }
    const verb = down.length === 1 ? "is" : "are";
    return line("info", `${down.join(", ")} ${verb} down. The cluster reports nothing else.`);
  }
  return [
    ready ? nothing : line("warning", `${cluster.observer || "The node"} is not ready.`),
    [...Map.groupBy(problems, ({ code }) => code).values()].map(alert),
  ];
}

/** Several members often report the same sort of problem, each in its own words. */
function alert(problems) {
  const [{ code, severity, title }] = problems;
  return html`<details class="alert ${severity}">
    <summary>
      ${mark(severity)}<b>${title}</b> ${links(code, problems)}
    </summary>
    ${problems.map(({ text }) => html`<p>${sentence(text)}</p>`)}
    ${code === "writes-lost" && can("accept_lost_writes") ? acceptButton() : nothing}
  </details>`;
}

/** Returns links to the first things that the problems are about, and to all of them. */
function links(code, problems) {
  const subjects = new Map(problems.map(({ subject }) => [JSON.stringify(subject), subject]));
  const all = [...subjects.values()].filter(Boolean);
  const first = all.slice(0, SUBJECTS_MAX).map(subjectLink);
  const showCalls = html`<a class="quiet" href="#">show all</a>`;
  if (code === "calls-paused") return showCalls;
  if (code === "calls-stuck") return [first, showCalls];
  if (code === "state-lost") return link("show all", () => listEvents({ only: "losses" }));
  if (STATES.includes(code)) return [first, link("show all", () => search(`state:${code}`))];
  if (code === "drain-stuck") {
    return all.map(({ member }) => link(`children on ${member}`, () => search(`node:${member}`)));
  }
  if (code === "members-down") {
    const down = state.cluster.members.filter(({ status }) => status === "down");
    if (down.length > 0) return down.map(({ id }) => subjectLink({ member: id }));
  }
  return first;
}

function subjectLink({ member, child, kind, entity }) {
  if (member) return link(`node ${member}`, () => select({ member }));
  if (kind) return entityLink({ kind });
  if (entity) return entityLink(entity);
  const known = state.cluster.children.get(child);
  return link(known ? childName(known) : child.slice(0, 8), () => select({ child }));
}

function acceptButton() {
  const question = {
    title: "Accept the lost writes?",
    text: "The entities continue from what the store has. Calls that had succeeded stay undone.",
    verb: "Accept the loss",
    isDestructive: true,
  };
  const accept = () => act({ action: "accept_lost_writes" }, question);
  return html`<p><button class="danger" @click=${accept}>${question.verb}</button></p>`;
}
