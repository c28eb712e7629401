// @ts-check
// The panel of a child, also of one that has ended.

import { html, nothing } from "./vendor/lit-html.js";
import { act, actionButton, select } from "./commands.js";
import { eventList, gapNotes, listEvents } from "./events.js";
import { abbreviate, badge, childName, count, dateTime, number } from "./format.js";
import { seconds, sentence, words } from "./format.js";
import { groupLink } from "./lists.js";
import { facts, jsonBlock, link, memberLink, noDetail, note, panelTitle, table } from "./parts.js";
import { can, state } from "./state.js";

/** @import { ChildDetail, Claim, Event, Events, Explanation } from "./types.js" */

const EVENTS_SHOWN = 10;
const LOSES_STATE = "What it holds only in memory is lost";

/** @param {string} id */
export function childPanel(id) {
  const { detail, cluster } = state;
  const row = cluster.children.get(id) ?? detail?.child;
  /** @type {Events | undefined} */
  const past = detail?.past;
  const earlierName = past?.events.find((event) => event.name)?.name;
  const name = row ? childName(row) : abbreviate(earlierName ?? `child ${id.slice(0, 8)}`);
  const body = past ? endedChild(past) : detail?.child ? livingChild(detail, name) : noDetail();
  return html`${panelTitle(name, () => select(null))}${body}`;
}

/** @param {Events} past */
function endedChild({ events, gaps }) {
  if (events.length === 0) {
    return [note("No child has this id, and no member remembers one."), gapNotes(gaps)];
  }
  return html`<p class="badges">${badge("ended")}</p>
    <p>The child has ended, so it holds no names and is in no groups.</p>
    ${lastFailure(events.find(({ kind }) => kind === "child_failed") ?? null)} ${story(events)}`;
}

/**
 * @param {ChildDetail} detail
 * @param {string} name
 */
function livingChild(detail, name) {
  const { child, mailbox, names, groups, parent } = detail;
  const age = mailbox?.oldest_ms ? `, the oldest for ${seconds(mailbox.oldest_ms)}` : "";
  const lines = (/** @type {unknown[]} */ items) =>
    items.length > 0 ? items.map((item) => html`<div>${item}</div>`) : null;
  return html`
    <p class="badges">${badge(child.state)}</p>
    ${lastFailure(detail.last_failure)}
    <p>${detail.sentences.join(" ")}</p>
    <div class="buttons" role="group" aria-label="Actions">${actions(detail, name)}</div>
    ${moveForm(detail, name)}
    ${facts({
      Node: memberLink(child.node),
      Kind: child.kind,
      Supervisor: child.supervisor,
      Names: lines(names),
      Groups: lines(groups.map(groupLink)),
      Mailbox: mailbox && count(mailbox.length, "message") + age,
    })}
    ${story(detail.events.toReversed())}
    <h3>State</h3>
    ${detail.state_note
      ? note(`Not available: ${sentence(detail.state_note)}`)
      : jsonBlock("State", detail.state)}
    ${placement(detail.explanation)}
    <h3>Identity</h3>
    ${facts({
      Name: child.name,
      Id: html`<code>${child.id}</code>`,
      Process: detail.process && html`<code>${detail.process}</code>`,
      Parent: parent && link(parent, () => select({ child: parent })),
    })}`;
}

/** @param {Event | null} failure */
function lastFailure(failure) {
  if (!failure) return nothing;
  const { text, name, time_ms } = failure;
  // The name can be longer than the error, and the title has it already.
  const error = name ? text.slice(name.length + 1) : text;
  return html`<p class="problem warning last-failure">
    <span><b>Last failure, ${dateTime(time_ms)}:</b> ${error}</span>
  </p>`;
}

/** @param {Event[]} events The events, newest first. */
function story(events) {
  const withoutName = (/** @type {Event} */ event) =>
    event.name ? { ...event, text: event.text.slice(event.name.length + 1) } : event;
  const child = events[0]?.child;
  const hasMore = child && events.length > EVENTS_SHOWN;
  return html`<h3>Events</h3>
    ${eventList(events.slice(0, EVENTS_SHOWN).map(withoutName))}
    ${hasMore ? link("List all its events", () => listEvents({ child })) : nothing}
    ${note(events.length === 0 && "No member remembers an event of this child.")}
    ${gapNotes(state.cluster.event_summary.gaps)}`;
}

/**
 * @param {ChildDetail} detail
 * @param {string} name
 */
function actions({ child }, name) {
  /** @type {(action: string, verb: string, text: string) => unknown} */
  const button = (action, verb, text) =>
    actionButton({ action, child: child.id }, verb, name, text);
  const restart = `It starts again from its arguments. ${LOSES_STATE}.`;
  const terminate =
    `It ends on all nodes, with its nested children. ${LOSES_STATE}, and so are its timers, ` +
    "names and unread messages. Only your program can create it again.";
  return [
    child.state === "quarantined"
      ? button("release", "Release", "The child leaves the quarantine, and starts again.")
      : button("restart", "Restart", restart),
    button("terminate", "Terminate", terminate),
  ];
}

/**
 * @param {ChildDetail} detail
 * @param {string} name
 */
function moveForm({ child, explanation, moved_to }, name) {
  if (!can("move")) return nothing;
  const fit = explanation.candidates.filter((it) => !it.exclusion && it.node !== child.node);
  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  const submit = (event) => {
    event.preventDefault();
    const node = new FormData(event.target).get("node");
    const title = `Move ${name} to ${node}?`;
    const text =
      "It keeps its state, timers and unread messages, unless its node fails first. It prefers " +
      "that member from now on. A stateless child starts afresh, and ends if it is temporary.";
    act({ action: "move", child: child.id, node }, { title, text, verb: "Move" });
  };
  const undo = `It no longer prefers ${moved_to}, so a rebalance can move it. Nothing is lost.`;
  const clear = { action: "clear_move", child: child.id };
  return html`<form class="buttons" @submit=${submit}>
    <select name="node" aria-label="Member to move to" ?disabled=${fit.length === 0}>
      ${fit.map(({ node }) => html`<option .value=${node}>${node}</option>`)}
    </select>
    <button ?disabled=${fit.length === 0}>Move</button>
    ${moved_to ? actionButton(clear, "Clear move", `of ${name}`, undo) : nothing}
  </form>`;
}

/** @param {Explanation} of */
function placement(of) {
  /** @param {Claim} claim */
  const claim = ({ node, running, visible, epoch, takeovers, moves, fencing_token, wall_ms }) => [
    memberLink(node),
    visible ? badge(running ? "running" : "waiting") : badge("down"),
    `epoch ${epoch}, ${count(takeovers, "takeover")}, ${count(moves, "move")}` +
      (fencing_token === null ? "" : `, fencing token ${fencing_token}`),
    dateTime(wall_ms),
  ];
  const candidates = of.candidates.map(({ node, exclusion, children, with_same_key }) => [
    memberLink(node),
    exclusion ?? "can run it",
    number(children),
    number(with_same_key),
  ]);
  const failures = of.given_up.map((by) => [memberLink(by.node), by.failures, by.reason]);
  const moves = of.moves.map((it) => [dateTime(it.wall_ms), it.from, it.to, words(it.cause)]);
  return html`<h3>Placement</h3>
    ${facts({
      Strategy: of.strategy,
      Key: html`<code>${of.placement_key}</code>`,
      Owner: memberLink(of.owner),
      Preferred: memberLink(of.preferred_node),
      Delay: of.delay && words(of.delay),
    })}
    ${table("Claims", ["Node", "State", "Rank", "Since"], of.claims.map(claim))}
    ${table("Candidates", ["Node", "Fit", "Children", "Same key"], candidates)}
    ${table("Failures", ["Node", "Count", "Last reason"], failures)}
    ${table("Moves", ["Time", "From", "To", "Cause"], moves)}`;
}
