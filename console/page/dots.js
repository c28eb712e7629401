// Draws the children as dots, in a spiral on their member. One canvas holds the resting dots, and
// changes only with them. The other holds the moving dots, so a frame costs only those.

const GOLDEN_ANGLE = Math.PI * (3 - Math.sqrt(5));
const FLIGHT_MS = 900;
/** Dots that move together leave within this time, so that they form a stream. */
const STAGGER_MS = 600;
const RADIUS_MAX = 5;
/** Below this radius, a square looks like a circle and is faster to draw. */
const SQUARE_RADIUS = 1.1;

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

export class Dots {
  #resting;
  #flying;
  /** Each dot by the id of its child. */
  #dots = new Map();
  /** The dots of each node, in the order of the spiral. The key `null` is the centre. */
  #groups = new Map();
  #flights = new Set();
  #layout = null;
  #colours = {};
  #radius = 1;
  #selected = null;
  #frame = 0;

  /** The radius of the spiral in the centre; 0 if all children run. */
  centreRadius = 0;

  constructor(resting, flying) {
    this.#resting = resting.getContext("2d");
    this.#flying = flying.getContext("2d");
  }

  /** Draws `children` in `layout`. Takes time proportional to their number. */
  update(children, layout, selected) {
    this.#layout = layout;
    this.#selected = selected;
    for (const [id, dot] of this.#dots) {
      if (children.has(id)) continue;
      this.#leave(dot);
      this.#dots.delete(id);
      this.#flights.delete(dot);
    }
    const now = performance.now();
    const mayFly = !reducedMotion.matches;
    for (const child of children.values()) {
      const node = layout.discs.has(child.node) ? child.node : null;
      let dot = this.#dots.get(child.id);
      if (!dot) {
        dot = { id: child.id, node, slot: 0, state: "", x: 0, y: 0, toX: 0, toY: 0, flight: null };
        this.#dots.set(child.id, dot);
        this.#join(dot, node);
      } else if (dot.node !== node) {
        this.#leave(dot);
        this.#join(dot, node);
        if (mayFly) this.#takeOff(dot, now);
      }
      dot.state = child.state;
    }
    this.#place();
    this.#paint();
  }

  /** Returns the id of the resting child at a point, if its dot is large enough to aim at. */
  at(x, y) {
    if (this.#radius < 3) return null;
    for (const dot of this.#dots.values()) {
      if (Math.hypot(dot.x - x, dot.y - y) <= this.#radius) return dot.id;
    }
    return null;
  }

  #join(dot, node) {
    if (!this.#groups.has(node)) this.#groups.set(node, []);
    dot.node = node;
    dot.slot = this.#groups.get(node).push(dot) - 1;
  }

  /** The outermost dot fills the gap, so that all others stay in place. */
  #leave(dot) {
    const group = this.#groups.get(dot.node);
    const last = group.pop();
    if (last !== dot) group[(last.slot = dot.slot)] = last;
    if (group.length === 0) this.#groups.delete(dot.node);
  }

  #takeOff(dot, now) {
    const delay = this.#flights.size === 0 || dot.flight ? 0 : Math.random() * STAGGER_MS;
    dot.flight = { x: dot.x, y: dot.y, start: now + delay };
    this.#flights.add(dot);
  }

  #place() {
    const { discs, centre, radius } = this.#layout;
    const largest = Math.max(12, ...[...this.#groups.values()].map((group) => group.length));
    // The scale changes in steps, so that a few more children do not move all dots.
    const capacity = 1.4 ** Math.ceil(Math.log(largest) / Math.log(1.4));
    const spacing = Math.min((radius * 0.88) / Math.sqrt(capacity), RADIUS_MAX * 1.9);
    this.#radius = Math.min(Math.max(spacing * 0.6, 0.5), RADIUS_MAX);
    // A few children in the centre get the room to show their shapes.
    const idle = Math.sqrt(this.#groups.get(null)?.length ?? 0);
    const idleSpacing = Math.max(spacing, Math.min(4.5, 30 / idle));
    this.centreRadius = idleSpacing * idle;
    for (const [node, group] of this.#groups) {
      const { x, y } = discs.get(node) ?? centre;
      for (const dot of group) {
        const distance = (node === null ? idleSpacing : spacing) * Math.sqrt(dot.slot + 0.5);
        dot.toX = x + distance * Math.cos(dot.slot * GOLDEN_ANGLE);
        dot.toY = y + distance * Math.sin(dot.slot * GOLDEN_ANGLE);
        if (!dot.flight) [dot.x, dot.y] = [dot.toX, dot.toY];
      }
    }
  }

  #paint() {
    const style = getComputedStyle(this.#resting.canvas);
    for (const name of ["running", "waiting", "stranded", "quarantined", "moving", "text"]) {
      this.#colours[name] = style.getPropertyValue(`--${name}`);
    }
    this.#colours.failing = this.#colours.quarantined;
    this.#clear(this.#resting);
    this.#drawResting([...this.#dots.values()].filter((dot) => !dot.flight));
    cancelAnimationFrame(this.#frame);
    this.#animate();
  }

  #clear(context) {
    const { width, height, scale } = this.#layout;
    const [columns, rows] = [Math.round(width * scale), Math.round(height * scale)];
    if (context.canvas.width !== columns || context.canvas.height !== rows) {
      Object.assign(context.canvas, { width: columns, height: rows });
    }
    context.setTransform(scale, 0, 0, scale, 0, 0);
    context.clearRect(0, 0, width, height);
  }

  #drawResting(dots) {
    const context = this.#resting;
    let state = null;
    for (const dot of dots) {
      if (dot.state !== state) {
        state = dot.state;
        context.fillStyle = context.strokeStyle = this.#colours[state] ?? this.#colours.waiting;
      }
      // A few stuck children must be visible among thousands.
      const isStuck = state !== "running" && state !== "waiting";
      drawShape(context, state, dot, isStuck ? Math.max(this.#radius, 2.5) : this.#radius);
    }
  }

  /** Draws one frame, and asks for another only while dots move. */
  #animate = () => {
    const context = this.#flying;
    const now = performance.now();
    const landed = [];
    this.#clear(context);
    context.fillStyle = this.#colours.moving;
    for (const dot of this.#flights) {
      const { x, y, start } = dot.flight;
      const part = Math.min(Math.max((now - start) / FLIGHT_MS, 0), 1);
      const eased = part * part * (3 - 2 * part);
      dot.x = x + (dot.toX - x) * eased;
      dot.y = y + (dot.toY - y) * eased;
      if (part < 1) {
        drawShape(context, "running", dot, Math.max(this.#radius, SQUARE_RADIUS));
      } else {
        dot.flight = null;
        this.#flights.delete(dot);
        landed.push(dot);
      }
    }
    this.#drawResting(landed);
    const selected = this.#dots.get(this.#selected);
    if (selected) {
      context.strokeStyle = this.#colours.text;
      context.lineWidth = 2;
      context.beginPath();
      context.arc(selected.x, selected.y, this.#radius + 4, 0, 2 * Math.PI);
      context.stroke();
    }
    if (this.#flights.size > 0) this.#frame = requestAnimationFrame(this.#animate);
  };
}

/** Draws the shape that the legend shows for `state`. */
function drawShape(context, state, { x, y }, radius) {
  if (state === "quarantined" || state === "failing" || radius <= SQUARE_RADIUS) {
    context.fillRect(x - radius * 0.9, y - radius * 0.9, radius * 1.8, radius * 1.8);
    return;
  }
  context.beginPath();
  if (state === "stranded") {
    context.moveTo(x, y - radius);
    context.lineTo(x + radius, y + radius);
    context.lineTo(x - radius, y + radius);
  } else {
    context.arc(x, y, radius, 0, 2 * Math.PI);
  }
  if (state === "waiting") context.stroke();
  else context.fill();
}
