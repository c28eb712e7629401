// The panel beside the ring. It shows the cluster or a member itself, and chooses the other views.

import { html, nothing } from "./vendor/lit-html.js";
import { childPanel } from "./child.js";
import { actionButton, search, select } from "./commands.js";
import { listEvents } from "./events.js";
import { badge, count, dateTime, number, seconds } from "./format.js";
import { listPanel } from "./lists.js";
import { facts, figure, link, memberLink, note, panelTitle, table } from "./parts.js";
import { results } from "./results.js";
import { isBroken, nodes, showsSheet, state } from "./state.js";

const LINKS_MAX = 50;

export function panel() {
  const { selected, query } = state;
  if (selected?.list) return listPanel(selected);
  if (selected?.child) return childPanel(selected.child);
  if (selected) return member(selected.member);
  return query.trim() ? results(query.trim()) : overview();
}

function overview() {
  const { members, links, supervisors, event_summary, time_ms } = state.cluster;
  if (state.lost) {
    const advice = "If its node has stopped, open the console of another one.";
    return html`${panelTitle("Cluster")}
      ${note(`Unknown since ${dateTime(time_ms)}. The page keeps trying to reconnect. ${advice}`)}`;
  }
  const children = supervisors.reduce((sum, { children, shards }) => sum + children - shards, 0);
  const up = members.filter(({ status }) => status !== "down").length;
  const broken = links.filter(isBroken);
  const linked = (amount, one, many, open) =>
    html`<button class="plain" @click=${open}>
      ${figure(number(amount), amount === 1 ? one : many)}</button>`;
  const { duplicates, losses } = event_summary;
  return html`${panelTitle("Cluster")}
    <div class="figures">
      ${figure(`${up} of ${members.length}`, "members up")}
      ${linked(children, "child", "children", () => search("state:"))}
      ${linked(duplicates, "duplicate", "duplicates", () => listEvents({ only: "duplicates" }))}
      ${linked(losses, "loss", "losses", () => listEvents({ only: "losses" }))}
    </div>
    ${showsSheet() ? nothing : [supervisors.map(supervisor), directories()]}
    ${table(
      count(broken.length, "broken link"),
      ["From", "To", "State"],
      broken.slice(0, LINKS_MAX).map(({ from, to }) => [
        memberLink(from),
        memberLink(to),
        linkState(from, to),
      ]),
    )}
    ${note(broken.length > LINKS_MAX && "Select a member to see all its links.")}`;
}

/** Returns links to the names of each registry, and to the groups of each namespace. */
function directories() {
  const { registries, group_namespaces } = state.cluster;
  const links = (list, text, parameter, scopes) =>
    scopes.map((scope) =>
      link(scope === "default" ? text : `${text} in ${scope}`, () =>
        select({ list, parameters: { [parameter]: scope } }),
      ),
    );
  return html`<p class="buttons">
    ${links("names", "Names", "registry", registries)}
    ${links("groups", "Groups", "namespace", group_namespaces)}
  </p>`;
}

function supervisor({ name, mode, has_quorum, up, of, moves_paused, children, shards }) {
  const [verb, kind, text] = moves_paused
    ? ["Resume moves", "resume_moves", "Children move to the members where they belong."]
    : ["Pause moves", "pause_moves", "Rebalancing stops. Children still fail over."];
  const amount = shards > 0 ? count(shards, "shard") : count(children, "child", "children");
  return html`<div class="supervisor">
    <p>
      Supervisor <b>${name}</b><br>
      <span class="quiet">${mode},</span> ${link(amount, () => search(`supervisor:${name}`))}
      ${has_quorum ? "" : badge("error", `no quorum: ${up} of ${of}`)}
      ${moves_paused ? badge("info", "moves paused") : ""}
    </p>
    ${actionButton({ action: kind, supervisor: name }, verb, `of ${name}`, text)}
  </div>`;
}

function linkState(from, to) {
  const known = state.cluster.links.find((it) => it.from === from && it.to === to);
  if (!known) return html`<span class="quiet">unknown</span>`;
  if (known.broken) return badge("broken", `silent for ${seconds(known.silent_ms)}`);
  return badge(known.session);
}

function member(id) {
  const heading = panelTitle(id, () => select(null));
  const all = nodes();
  const node = all.find((node) => node.id === id);
  if (!node) return html`${heading}<p class="quiet">This node is not a member at this moment.</p>`;
  const labels = Object.entries(node.labels).map((pair) => pair.join("="));
  const list = () => search(`node:${id}`);
  const linkRow = ({ id: peer }) => [memberLink(peer), linkState(id, peer), linkState(peer, id)];
  return html`${heading}
    <p class="badges">
      ${[node.status, node.cordon, node.full && "full"].map((w) => (w ? badge(w) : ""))}
    </p>
    <div class="buttons" role="group" aria-label="Actions">${memberActions(node)}</div>
    ${facts({
      Children: html`<button class="link" aria-label="List the children" @click=${list}>
        ${number(node.children)}</button>`,
      Events: link("List the events", () => listEvents({ member: id })),
      Role: node.voter ? `${node.role}, voter` : node.role,
      Address: node.address,
      Incarnation: node.incarnation,
      Kinds: node.kinds.join(", "),
      Labels: labels.join(", "),
      Weight: node.weight,
    })}
    ${table(
      "Links",
      ["Peer", "To it", "From it"],
      all.filter((peer) => peer.id !== id).map(linkRow),
    )}`;
}

function memberActions({ id, status, cordon, children }) {
  const button = (name, verb, text) => actionButton({ action: name, node: id }, verb, id, text);
  if (status === "down") {
    const warning = "Make sure that its process has stopped, or its children can run twice.";
    const text = `The cluster forgets ${id}, and what only it holds. ${warning}`;
    return button("evict", "Evict", text);
  }
  const moving = count(children, "child moves", "children move");
  return [
    button("drain", "Drain", `${moving} away with their states, and ${id} accepts no new ones.`),
    cordon
      ? button("uncordon", "Uncordon", `${id} accepts children again, and a drain stops.`)
      : button("cordon", "Cordon", `${id} keeps its children, and accepts no new ones.`),
  ];
}
