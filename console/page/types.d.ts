// The parts of the JSON model that the typed modules read. `ordu_console::model` defines it.

export type Severity = "info" | "warning" | "error";

export interface Child {
  id: string;
  name: string | null;
  kind: string;
  is_shard: boolean;
  supervisor: string;
  node: string | null;
  state: string;
}

export interface Event {
  id: number;
  time_ms: number;
  severity: Severity;
  kind: string;
  text: string;
  count: number;
  child: string | null;
  name: string | null;
  member: string | null;
  entry: string | null;
}

export interface Gap {
  text: string;
}

export interface Events {
  events: Event[];
  total: number;
  next: string | null;
  gaps: Gap[];
}

/** A process that holds a name, or is in a group. */
export interface Holder {
  node: string;
  process: string;
  child: { id: string; name: string | null } | null;
}

export interface NameEntry extends Holder {
  name: string;
}

export interface Group {
  name: string;
  namespace: string;
  members: number;
}

export interface Explanation {
  strategy: string;
  placement_key: string;
  owner: string | null;
  preferred_node: string | null;
  delay: string | null;
  claims: Claim[];
  candidates: { node: string; exclusion: string | null; children: number; with_same_key: number }[];
  given_up: { node: string; failures: number; reason: string }[];
  moves: { wall_ms: number; from: string; to: string; cause: string }[];
}

export interface Claim {
  node: string;
  running: boolean;
  visible: boolean;
  epoch: number;
  takeovers: number;
  moves: number;
  fencing_token: string | null;
  wall_ms: number;
}

export interface ChildDetail {
  child: Child;
  process: string | null;
  parent: string | null;
  moved_to: string | null;
  sentences: string[];
  explanation: Explanation;
  events: Event[];
  last_failure: Event | null;
  names: string[];
  groups: Group[];
  mailbox: { length: number; oldest_ms: number | null } | null;
  state: unknown;
  state_note: string | null;
}

/** A list that the console sends in pages: its route, and the parameters of one page. */
export interface ListPage {
  list: string;
  parameters: Record<string, string>;
}

/** What the panel shows in place of the cluster or the results of a search. */
export type Selection = Partial<{ child: string; member: string } & ListPage>;

/** What a search has found among the names, the groups and the events. */
export interface Registered {
  names: NameEntry[];
  groups: Group[];
  /** The lists that have more results than the search shows, each with a text for its link. */
  more: [string, ListPage][];
  /** The latest event of a child or a name that is exactly the query. */
  story: Event | null;
}
