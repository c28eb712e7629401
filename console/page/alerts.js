// The health of the cluster: one short line for each sort of problem, which unfolds to the details.

import { html, nothing } from "./vendor/lit-html.js";
import { act, select } from "./commands.js";
import { childName, mark, sentence, time } from "./format.js";
import { entityLink, link } from "./parts.js";
import { can, state } from "./state.js";

const SUBJECTS_MAX = 3;

export function health() {
  const { cluster, lost } = state;
  const line = (severity, text) =>
    html`<p class="problem ${severity}">${mark(severity)}<span>${text}</span></p>`;
  if (!cluster) return line("info", lost ? `Connecting: ${sentence(lost)}` : "Connecting…");
  if (lost) {
    const age = `This is the cluster at ${time(cluster.time_ms)}.`;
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
  const subjects = new Map(problems.map(({ subject }) => [JSON.stringify(subject), subject]));
  const links = [...subjects.values()].filter(Boolean).slice(0, SUBJECTS_MAX).map(subjectLink);
  const showAll = html`<a class="quiet" href="#">show all</a>`;
  return html`<details class="alert ${severity}">
    <summary>
      ${mark(severity)}<b>${title}</b>
      ${code === "calls-paused" ? showAll : links} ${code === "calls-stuck" ? showAll : nothing}
    </summary>
    ${problems.map(({ text }) => html`<p>${sentence(text)}</p>`)}
    ${code === "writes-lost" && can("accept_lost_writes") ? acceptButton() : nothing}
  </details>`;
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
