// All that the page shows. After a change, `changed` draws it once in the next frame.

export const NOTHING_REGISTERED = { names: [], groups: [], more: [], story: null };

/** @type {Record<string, any>} */
export const state = {
  /** The snapshot, with `children` and `events` as maps by id; `null` before the first one. */
  cluster: null,
  /** The number of children in each state. */
  counts: {},
  /** The number of children without a process. */
  idle: 0,
  /** The number of shards on each member. */
  shards: new Map(),
  /** A number that grows when the children change. */
  childrenVersion: 0,
  /** Why the stream is closed; `null` while it is open. */
  lost: null,
  /** The `name` and the `level` of the client, and whether it `hasToken`; `null` if unknown. */
  access: null,
  /** `{child}`, `{member}`, `{list, parameters}` or `null`. */
  selected: null,
  /** The details of the selected child, the page of the selected list, or `{error}`. */
  detail: null,
  query: "",
  /** The page of the children that match the query, from 1. */
  page: 1,
  /** The names and groups that begin with the query, and the last event with that name. */
  registered: NOTHING_REGISTERED,
  /** The entities that have the query as their key, and why the search for them has failed. */
  found: { entities: [] },
  /** What covers the ring: `{}` for all kinds, `{kind, filter}`, `{kind, key, rows}` or `null`. */
  sheet: null,
  /** What the console has said about it; `null` while it loads. */
  sheetData: null,
  /** The ids of the rows that are ticked for a bulk action. */
  ticked: new Set(),
  /** The last scan of a kind: `{address, status, keys, rows, scanned}`, or `null`. */
  list: null,
};

let draw = () => {};
let isScheduled = false;

export function onChange(callback) {
  draw = callback;
}

/** Sets `fields` of the state, and schedules a frame. */
export function changed(fields = {}) {
  Object.assign(state, fields);
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    draw();
  });
}

/** Applies an event of the stream. */
export function apply(name, { children, events, ...fields }) {
  if (name === "snapshot") {
    const byId = (list) => new Map(list.map((entry) => [entry.id, entry]));
    state.cluster = { ...fields, children: byId(children), events: byId(events) };
  } else if (name === "update") {
    Object.assign(state.cluster, fields);
    patch(state.cluster.children, children);
    patch(state.cluster.events, events);
  } else {
    return;
  }
  if (children) {
    const counts = {};
    const shards = new Map();
    let idle = 0;
    for (const child of state.cluster.children.values()) {
      counts[child.state] = (counts[child.state] ?? 0) + 1;
      if (!child.node) idle += 1;
      if (child.is_shard) shards.set(child.node, (shards.get(child.node) ?? 0) + 1);
    }
    changed({ counts, idle, shards, childrenVersion: state.childrenVersion + 1 });
  }
  changed({ lost: null });
}

function patch(map, changes) {
  for (const entry of changes?.set ?? []) map.set(entry.id, entry);
  for (const id of changes?.removed ?? []) map.delete(id);
}

/** Returns whether the client may use an action. */
export function can(name) {
  return state.cluster.can.includes(name);
}

/** A cluster without entities opens on its ring. */
export function showsSheet() {
  return Boolean(state.sheet && (state.sheet.kind || state.cluster?.entities.kinds.length));
}

export function isBroken(link) {
  return link.broken || link.session === "refused";
}

/** Returns the members in the order of their names. */
export function nodes() {
  return [...state.cluster.members].sort((a, b) => compare(a.id, b.id));
}

/** Compares texts so that `n2` comes before `n10`. */
export const compare = new Intl.Collator("en", { numeric: true }).compare;
