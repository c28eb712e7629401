// The ring: members as buttons, links as lines, and children as dots.

import { html, nothing, render, svg } from "./vendor/lit-html.js";
import { select } from "./commands.js";
import { Dots } from "./dots.js";
import { badge, conditions, count, number, tone } from "./format.js";
import { shortNames } from "./labels.js";
import { changed, isBroken, nodes, state } from "./state.js";

/** With more members, the labels are short, and only the selected member shows healthy links. */
const ROOMY_MEMBERS = 8;
/** The space for a label above or below the ring, in pixels. */
const LABEL_HEIGHT = 46;

const element = (id) => document.getElementById(id);
const stage = element("stage");
const dots = new Dots(element("resting"), element("flying"));

let size = { width: 0, height: 0 };
/** All that the dots depended on when they were last drawn. */
let drawn = "";

new ResizeObserver(([{ contentRect }]) => {
  size = { width: contentRect.width, height: contentRect.height };
  changed();
}).observe(stage);

const dark = matchMedia("(prefers-color-scheme: dark)");
dark.addEventListener("change", () => changed());

function arrange(all) {
  const { width, height } = size;
  const isRoomy = all.length <= ROOMY_MEMBERS;
  const outer = Math.max(Math.min(width / 2 - 8, height / 2 - (isRoomy ? LABEL_HEIGHT : 32)), 40);
  const share = Math.min(0.66 * Math.sin(Math.PI / Math.max(all.length, 2)), 0.46);
  const ring = outer / (1 + share);
  // An odd number of members leaves a gap at the bottom.
  const gap = all.length % 2 && all.length > 1 ? 1 - Math.cos(Math.PI / all.length) : 0;
  const centre = { x: width / 2, y: height / 2 + (ring * gap) / 2 };
  const disc = ({ id }, index) => {
    const angle = (2 * Math.PI * index) / all.length;
    return [id, { x: centre.x + ring * Math.sin(angle), y: centre.y - ring * Math.cos(angle) }];
  };
  const discs = new Map(all.map(disc));
  const scale = devicePixelRatio;
  return { width, height, scale, isRoomy, centre, ring, radius: ring * share, discs };
}

export function drawRing() {
  if (size.width === 0) return;
  const all = nodes();
  const layout = arrange(all);
  stage.classList.toggle("crowded", !layout.isRoomy);
  drawDots(layout);
  render(lines(all, layout), element("links"));
  const names = shortNames(all.map(({ id }) => id), labelLength(layout));
  const members = all.map((node, index) => member(node, names[index], layout));
  render([members, idle(layout)], element("members"));
}

function drawDots(layout) {
  const selected = state.selected?.child;
  const ids = [...layout.discs.keys()];
  const key = JSON.stringify([state.childrenVersion, size, layout.scale, dark.matches, ids]);
  if (key + selected === drawn) return;
  dots.update(state.cluster.children, layout, selected);
  if (!drawn) performance.mark("children drawn");
  drawn = key + selected;
}

function lines(all, layout) {
  const { centre, ring, radius, discs } = layout;
  const { links } = state.cluster;
  const broken = links.filter(isBroken).map(({ from, to }) => arrow(from, to, "broken", layout));
  const healthy = links.filter((link) => !isBroken(link)).map(({ from, to, session }) => {
    const isSelected = [from, to].includes(state.selected?.member);
    if (!isSelected && !layout.isRoomy) return nothing;
    return arrow(from, to, `${session} ${isSelected ? "selected" : ""}`, layout);
  });
  // Healthy links pass behind the children in the centre.
  const clearing = dots.centreRadius && dots.centreRadius + 6;
  return svg`
    <circle class="ring" cx=${centre.x} cy=${centre.y} r=${ring} />
    ${healthy}
    <circle class="ring" cx=${centre.x} cy=${centre.y} r=${clearing} />
    ${broken}
    ${all.map(({ id }) => discs.get(id)).map(
      ({ x, y }) => svg`<circle class="disc" cx=${x} cy=${y} r=${radius} />`,
    )}`;
}

/** Returns one direction of a link. The two directions run side by side. */
function arrow(from, to, kind, { discs, radius }) {
  const [a, b] = [discs.get(from), discs.get(to)];
  if (!a || !b) return nothing;
  const degrees = (Math.atan2(b.y - a.y, b.x - a.x) * 180) / Math.PI;
  const [start, end] = [radius + 5, Math.hypot(b.x - a.x, b.y - a.y) - radius - 5];
  return svg`<g class="link ${kind}" transform="translate(${a.x} ${a.y}) rotate(${degrees})">
    <path class="shaft" d="M${start} 3H${end}" />
    <path d="M${end} 3l-8 5" />
  </g>`;
}

function labelLength({ isRoomy, radius }) {
  return isRoomy ? Math.max(Math.floor(radius / 4), 8) : 6;
}

function member(node, name, { discs, radius, centre }) {
  const { x, y } = discs.get(node.id);
  const words = conditions(node);
  const shards = state.shards.get(node.id) ?? 0;
  const own = node.children - shards;
  const amounts = [
    (own > 0 || shards === 0) && count(own, "child", "children"),
    shards > 0 && count(shards, "shard"),
  ];
  const children = amounts.filter(Boolean).join(", ");
  const isObserver = node.id === state.cluster.observer;
  const label = [node.id, ...(words.length ? words : ["alive"]), children];
  return html`<button
    class="member ${tone(words[0] ?? "alive")} ${y > centre.y + 1 ? "below" : "above"}"
    .style=${`left:${x - radius}px;top:${y - radius}px;width:${2 * radius}px`}
    title=${node.id}
    data-node=${node.id}
    aria-label=${label.join(", ")}
    aria-current=${state.selected?.member === node.id}
    @click=${(event) => click(event, node.id)}
  >
    <span class="label">
      <span class="name"><b>${name}</b>${isObserver ? html`<small>observer</small>` : ""}</span>
      ${words.length
        ? html`<span class="words">${words.map((word) => badge(word))}</span>`
        : html`<small>${children}</small>`}
    </span>
  </button>`;
}

/** Returns the label of the children in the centre, which do not run. */
function idle({ centre }) {
  const amount = state.idle;
  if (amount === 0) return nothing;
  const place = `left:${centre.x}px;top:${centre.y + dots.centreRadius + 6}px`;
  return html`<span class="idle" .style=${place}>${number(amount)} not running</span>`;
}

function pointOf(event) {
  const { left, top } = stage.getBoundingClientRect();
  return [event.clientX - left, event.clientY - top];
}

function click(event, id) {
  // A click from the keyboard has no position.
  const isPointer = event.detail > 0;
  // A finger is too wide for a dot.
  const child = isPointer && event.pointerType !== "touch" && dots.at(...pointOf(event));
  select(child ? { child } : { member: id });
}

stage.addEventListener("click", (event) => {
  const child = !event.target.closest(".member") && dots.at(...pointOf(event));
  if (child) select({ child });
});
