// The panel beside the ring: the cluster, the results of a search, a member, or a child.

import { html, nothing } from "./vendor/lit-html.js";
import { eventRow } from "./bars.js";
import { act, search, select } from "./commands.js";
import { badge, childName, count, number, seconds, sentence, time, words } from "./format.js";
import { entityLink, facts, figure, jsonBlock, table } from "./parts.js";
import { can, compare, isBroken, nodes, showsSheet, state } from "./state.js";

const RESULTS_MAX = 50;
const ENTITY_ADVICE =
  "An entity needs its whole key. To find one by a field, open its kind and add a filter.";

/** These actions can lose the state of a child. */
const DESTRUCTIVE = ["evict", "restart"];

export function panel() {
  const { selected, query } = state;
  if (selected?.child) return child(selected.child);
  if (selected) return member(selected.member);
  return query.trim() ? results(query.trim()) : overview();
}

function title(text, close) {
  return html`<div class="title">
    <h2 id="panel-title" tabindex="-1">${text}</h2>
    ${close ? html`<button @click=${close}>Close</button>` : ""}
  </div>`;
}

function memberLink(id) {
  return id && html`<button class="link" @click=${() => select({ member: id })}>${id}</button>`;
}

/** Returns a button that asks before it acts, if the client may use the action. */
function action(body, verb, subject, text) {
  if (!can(body.action)) return nothing;
  const isDestructive = DESTRUCTIVE.includes(body.action);
  const ask = () => act(body, { title: `${verb} ${subject}?`, text, verb, isDestructive });
  return html`<button class=${isDestructive ? "danger" : nothing} @click=${ask}>${verb}</button>`;
}

function overview() {
  const { members, links, supervisors } = state.cluster;
  const children = supervisors.reduce((sum, { children, shards }) => sum + children - shards, 0);
  const up = members.filter(({ status }) => status !== "down").length;
  const broken = links.filter(isBroken);
  return html`${title("Cluster")}
    <div class="figures">
      ${figure(`${up} of ${members.length}`, "members up")}
      ${figure(number(children), children === 1 ? "child" : "children")}
      ${figure(number(broken.length), broken.length === 1 ? "broken link" : "broken links")}
    </div>
    ${showsSheet() ? nothing : supervisors.map(supervisor)}
    ${table(
      "Broken links",
      ["From", "To", "State"],
      broken.slice(0, RESULTS_MAX).map((link) => [
        memberLink(link.from),
        memberLink(link.to),
        linkState(link.from, link.to),
      ]),
    )}`;
}

function noDetail() {
  const error = state.detail?.error;
  return html`<p class="quiet">${error ? sentence(error) : "Loading…"}</p>`;
}

function supervisor({ name, mode, has_quorum, up, of, moves_paused, children, shards }) {
  const [verb, kind, text] = moves_paused
    ? ["Resume moves", "resume_moves", "Children move to the members where they belong."]
    : ["Pause moves", "pause_moves", "Rebalancing stops. Children still fail over."];
  const amount = shards > 0 ? count(shards, "shard") : count(children, "child", "children");
  return html`<div class="supervisor">
    <p>
      Supervisor <b>${name}</b><br>
      <span class="quiet">${mode}, ${amount}</span>
      ${has_quorum ? "" : badge("error", `no quorum: ${up} of ${of}`)}
      ${moves_paused ? badge("info", "moves paused") : ""}
    </p>
    ${action({ action: kind, supervisor: name }, verb, `of ${name}`, text)}
  </div>`;
}

let found = { key: null };

/** Returns the number of matching children, and the first ones. Caches the last search. */
function find(query) {
  const key = `${state.childrenVersion} ${query}`;
  if (found.key === key) return found;
  const [, field, value] = /^(state|node|kind):(.+)$/.exec(query) ?? [];
  const text = query.toLowerCase();
  const matches = field
    ? (child) => child[field] === value
    : ({ name, id }) => name?.toLowerCase().includes(text) || (text[3] && id.startsWith(text));
  const isWanted = (child) => !child.is_shard || field || text.includes("shard");
  const all = [...state.cluster.children.values()].filter(isWanted).filter(matches);
  // The shortest names are the closest matches.
  const length = (child) => child.name?.length ?? Number.MAX_SAFE_INTEGER;
  all.sort((a, b) => length(a) - length(b) || (a.name < b.name ? -1 : 1));
  found = { key, total: all.length, first: all.slice(0, RESULTS_MAX) };
  found.first.sort((a, b) => length(a) - length(b) || compare(childName(a), childName(b)));
  return found;
}

function results(query) {
  const { total, first } = find(query);
  const close = () => {
    search("");
    document.getElementById("search").focus();
  };
  const row = (child) =>
    html`<li>
      <button class="plain" @click=${() => select({ child: child.id })}>
        <span>${childName(child)}</span>
        ${badge(child.state, child.node ? `on ${child.node}` : child.state)}
      </button>
    </li>`;
  const { kinds: allKinds } = state.cluster.entities;
  const kinds = allKinds.filter(({ name }) => name.includes(query));
  const entities = [...state.found.entities, ...kinds.map(({ name }) => ({ kind: name }))];
  const entityRow = ({ kind, key }) =>
    html`<li>${entityLink({ kind, key }, key ? `${kind} ${key}` : `${kind}: all entities`)}</li>`;
  return html`${title(count(entities.length + total, "result"), close)}
    <ul class="results">${entities.map(entityRow)}${first.map(row)}</ul>
    ${state.found.error ? html`<p class="quiet">${sentence(state.found.error)}</p>` : ""}
    ${total > first.length ? html`<p class="quiet">These are the first ${first.length}.</p>` : ""}
    ${entities.length + total === 0
      ? html`<p class="quiet">${allKinds.length > 0 ? ENTITY_ADVICE : ""}
          For a child, type a part of its name, the start of its id, or a filter such as
          <code>state:waiting</code>, <code>node:a</code> or <code>kind:cart</code>.</p>`
      : ""}
    ${table(
      "Registered names",
      ["Name", "Node", "Process"],
      state.names.map(({ name, node, process }) => [name, memberLink(node), process]),
    )}`;
}

function linkState(from, to) {
  const link = state.cluster.links.find((link) => link.from === from && link.to === to);
  if (!link) return html`<span class="quiet">unknown</span>`;
  if (link.broken) return badge("broken", `silent for ${seconds(link.silent_ms)}`);
  return badge(link.session);
}

function member(id) {
  const heading = title(id, () => select(null));
  const all = nodes();
  const node = all.find((node) => node.id === id);
  if (!node) return html`${heading}<p class="quiet">This node is not a member at this moment.</p>`;
  const labels = Object.entries(node.labels).map((pair) => pair.join("="));
  const list = () => {
    search(`node:${id}`);
    select(null);
  };
  const linkRow = ({ id: peer }) => [memberLink(peer), linkState(id, peer), linkState(peer, id)];
  return html`${heading}
    <p class="badges">
      ${[node.status, node.cordon, node.full && "full"].map((w) => (w ? badge(w) : ""))}
    </p>
    <div class="buttons" role="group" aria-label="Actions">${memberActions(node)}</div>
    ${facts({
      Children: html`<button class="link" aria-label="List the children" @click=${list}>
        ${number(node.children)}</button>`,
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
  const button = (name, verb, text) => action({ action: name, node: id }, verb, id, text);
  if (status === "down") {
    const warning = "Make sure that its process has stopped, or its children can run twice.";
    return button("evict", "Evict", `The cluster forgets ${id}. ${warning}`);
  }
  const moving = count(children, "child moves", "children move");
  return [
    button("drain", "Drain", `${moving} to other members, and ${id} accepts no new ones.`),
    cordon
      ? button("uncordon", "Uncordon", `${id} accepts children again, and a drain stops.`)
      : button("cordon", "Cordon", `${id} keeps its children, and accepts no new ones.`),
  ];
}

function child(id) {
  const { detail, cluster } = state;
  const row = cluster.children.get(id) ?? detail?.child;
  const name = row ? childName(row) : id.slice(0, 8);
  const body = detail?.child ? childDetail(detail, name) : noDetail();
  return html`${title(name, () => select(null))}${body}`;
}

function childDetail(detail, name) {
  const { child, explanation, mailbox, events } = detail;
  const button = (kind, verb, text) => action({ action: kind, child: child.id }, verb, name, text);
  const age = mailbox?.oldest_ms ? `, the oldest for ${seconds(mailbox.oldest_ms)}` : "";
  return html`
    <p class="badges">${badge(child.state)}</p>
    <p>${detail.sentences.join(" ")}</p>
    <div class="buttons">
      ${child.state === "quarantined"
        ? button("release", "Release", "The child leaves the quarantine, and starts again.")
        : button("restart", "Restart", "Its process stops, and a new one starts.")}
    </div>
    ${facts({
      Node: memberLink(child.node),
      Kind: child.kind,
      Supervisor: child.supervisor,
      Mailbox: mailbox && count(mailbox.length, "message") + age,
    })}
    <h3>State</h3>
    ${processState(detail)}
    <h3>Events</h3>
    <ol class="events">${events.toReversed().map((event) => eventRow(event, null))}</ol>
    ${events.length === 0 ? html`<p class="quiet">The observer has seen no events.</p>` : ""}
    ${placement(explanation)}
    <h3>Identity</h3>
    ${facts({
      Id: html`<code>${child.id}</code>`,
      Process: detail.process && html`<code>${detail.process}</code>`,
      Parent:
        detail.parent &&
        html`<button class="link" @click=${() => select({ child: detail.parent })}>
          ${detail.parent}</button>`,
    })}`;
}

function processState({ state: value, state_note }) {
  if (state_note) return html`<p class="quiet">Not available: ${sentence(state_note)}</p>`;
  return jsonBlock("State", value);
}

function placement(of) {
  const claim = ({ node, running, visible, epoch, takeovers, moves, fencing_token, wall_ms }) => [
    memberLink(node),
    visible ? badge(running ? "running" : "waiting") : badge("down"),
    `epoch ${epoch}, ${count(takeovers, "takeover")}, ${count(moves, "move")}` +
      (fencing_token === null ? "" : `, fencing token ${fencing_token}`),
    time(wall_ms),
  ];
  const candidate = ({ node, exclusion, children, with_same_key }) => [
    memberLink(node),
    exclusion ?? "can run it",
    number(children),
    number(with_same_key),
  ];
  const failure = ({ node, failures, reason }) => [memberLink(node), failures, reason];
  const move = ({ wall_ms, from, to, cause }) => [time(wall_ms), from, to, words(cause)];
  return html`<h3>Placement</h3>
    ${facts({
      Strategy: of.strategy,
      Key: html`<code>${of.placement_key}</code>`,
      Owner: memberLink(of.owner),
      Preferred: memberLink(of.preferred_node),
      Delay: of.delay && words(of.delay),
    })}
    ${table("Claims", ["Node", "State", "Rank", "Since"], of.claims.map(claim))}
    ${table("Candidates", ["Node", "Fit", "Children", "Same key"], of.candidates.map(candidate))}
    ${table("Failures", ["Node", "Count", "Last reason"], of.given_up.map(failure))}
    ${table("Moves", ["Time", "From", "To", "Cause"], of.moves.map(move))}`;
}
