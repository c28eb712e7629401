//! Hard limits of a node. Settings can lower some of them, but never raise them.

/// Maximum bytes of a node's id or address.
pub const NODE_ID_BYTES_MAX: usize = 255;
/// Maximum bytes of a cluster's name.
pub const CLUSTER_BYTES_MAX: usize = 64;
/// Maximum bytes of a name in a registry.
pub const NAME_BYTES_MAX: usize = 512;
/// Maximum bytes of a value stored with a name.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of metadata entries in a registry, including recently deleted ones. Concurrent
/// writes can exceed this limit, because each member checks only the entries that it has received.
pub const METADATA_ENTRIES_MAX: usize = 1_024;
/// Maximum bytes of a [`Precedence`](crate::resolution::Precedence). A custom conflict rule can
/// compare precedences to choose the winner.
pub const PRECEDENCE_BYTES_MAX: usize = 64;
/// Maximum bytes of the name of a conflict rule or placement strategy.
pub const RULE_BYTES_MAX: usize = 64;
/// Maximum number of custom placement strategies on a node.
pub const STRATEGIES_MAX: usize = 64;
/// The number of supervisors, registries and group namespaces that one node declares.
pub const NAMESPACES_MAX: usize = 256;
/// Maximum bytes of a child's specification, including its arguments.
pub const SPEC_BYTES_MAX: usize = 256 << 10;
/// The number of specifications of one child from which a node ignores the entries of further
/// [generations](crate::Generation). Each member can create a named child at the same time.
pub const GENERATIONS_MAX: usize = 2 * MEMBERS_MAX;

/// The number of ends of one child from which a node ignores the entries of further
/// [generations](crate::Generation).
pub const ENDS_MAX: usize = 16 * MEMBERS_MAX;
/// Maximum characters of a process's failure message. A longer message is truncated.
pub const FAILURE_CHARS_MAX: usize = 4 << 10;
/// Maximum bytes of a frame, including its header. A connection sends a long frame in pieces, and
/// control frames overtake it between these.
pub const FRAME_BYTES_MAX: usize = 3 << 20;
/// The bytes of control frames that can wait for one peer, and the most that the entries of a
/// received delta may have.
pub const CONTROL_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes of a message to a process, or of its reply.
pub const PAYLOAD_BYTES_MAX: usize = FRAME_BYTES_MAX - (4 << 10);
/// Maximum bytes of a state that rebalancing moves. A child with a larger one stays on its node.
pub const STATE_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes of a state that moves in a leave, a drain or a rollout, or goes to the winner of a
/// conflict. Also the most that a member holds of states that no node can run yet.
pub const HANDOVER_BYTES_MAX: usize = 1 << 30;
/// Maximum bytes of state that one frame carries.
pub const CHUNK_BYTES_MAX: usize = 128 << 10;
/// Maximum bytes of the entries in one delta, the message that replicates journal entries. An entry
/// that exceeds this limit is sent alone in its own delta.
pub const DELTA_BYTES_MAX: usize = 256 << 10;
/// Maximum bytes of one entry in a delta, with its key.
pub(crate) const JOURNAL_ENTRY_BYTES_MAX: usize = CONTROL_BYTES_MAX - (4 << 10);
/// Maximum entries in one delta.
pub const DELTA_ENTRIES_MAX: usize = 8 << 10;
/// Maximum value of [`Config::max_journal_bytes`](crate::Config::max_journal_bytes). A journal is
/// the replicated data that one node writes.
pub const JOURNAL_BYTES_MAX: usize = 1 << 30;
/// The bytes that each entry or tombstone adds to the size of a journal, besides its key and value.
/// A limit on the size of a journal therefore also limits the number of entries.
pub const ENTRY_OVERHEAD_BYTES: usize = 64;
/// Maximum number of process kinds that one node can register in `Config::kinds`.
pub const KINDS_MAX: usize = 1_024;
/// Maximum number of methods, of all kinds together, that one node can list in `Config::methods`.
pub const METHODS_MAX: usize = 16_384;
/// The limit on the states that members offer to the next node of one moving child. At the
/// limit, a node accepts a new offer only from a member that has none yet. Without faulty members,
/// a moving child usually has one such state.
pub const HANDOVERS_MAX: usize = 64;
/// Maximum number of labels that a member can have.
pub const LABELS_MAX: usize = 32;
/// Maximum bytes of a label's key.
pub const LABEL_KEY_BYTES_MAX: usize = 64;
/// Maximum bytes of a label's value.
pub const LABEL_VALUE_BYTES_MAX: usize = 256;
/// Maximum voters (the nodes that grant leases) in a cluster.
pub const VOTERS_MAX: usize = 7;
/// Maximum length of `VoterSet::lineage`, which lists the hashes of earlier voter sets.
pub const LINEAGE_MAX: usize = 16;
/// The maximum number of refused leases that a voter lists in one reply. A longer list takes
/// several replies.
pub const REFUSALS_MAX: usize = 1_024;
/// Maximum members in a cluster.
pub const MEMBERS_MAX: usize = 1_024;
/// Maximum journals that a node stores. Each incarnation (one run of a node) has a journal. The
/// limit includes the journals of stopped incarnations.
pub const INCARNATIONS_MAX: usize = 4 * MEMBERS_MAX;
