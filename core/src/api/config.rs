//! The configuration of a node.

use alloc::borrow::ToOwned as _;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::time::Duration;

use crate::codec;
use crate::crdt::DeltaLimits;
use crate::placement::Rebalance;
use crate::quorum::{Mode, Quorum, SharedSettings};
use crate::resolution::Rule;
use crate::ring::Weight;
use crate::spec::{UserStrategies, VoterSet, VoterStore, Voters, VotersError};
use crate::types::limits::{
    DELTA_BYTES_MAX, DELTA_ENTRIES_MAX, HANDOVER_BYTES_MAX, JOURNAL_BYTES_MAX, KINDS_MAX,
    MEMBERS_MAX, METADATA_ENTRIES_MAX, METHODS_MAX, NAMESPACES_MAX, STRATEGIES_MAX,
    VALUE_BYTES_MAX,
};
use crate::types::{Address, Blob, Labels, Name, Namespace, NodeId, Role, Scope, hash64};
use crate::wire::entry::MethodHash;

/// The configuration of a [`Node`](crate::Node), fixed at its start.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Config {
    /// The stable name of the node.
    pub id: NodeId,
    /// The address at which peers reach the node.
    pub address: Address,
    /// Addresses of members through which the node joins the cluster. Without seeds, a node starts
    /// a new cluster by default.
    pub seeds: Vec<Address>,
    /// Whether the node starts a new cluster if it finds no member. Default: `true`. It does so
    /// after `failure_timeout` if most of its seeds, counting itself, refuse the connection or are
    /// starting too. Otherwise it waits for a minute.
    ///
    /// With `false`, the node waits until a member answers. Clients never start a cluster, and
    /// neither does a node that has heard from a member.
    pub may_create_cluster: bool,
    /// The kinds of processes that the node can run. A kind is the name under which nodes register
    /// the code of a process. Maximum: 1,024 kinds.
    pub kinds: Vec<String>,
    /// The version of the code of each kind, by which rollouts place children. A kind that is not
    /// listed has version 1.
    pub versions: Vec<(String, u32)>,
    /// The methods that the code of each kind has, for
    /// [`MemberView::has_method`](crate::MemberView::has_method). A kind that is not listed is
    /// assumed to have all methods. Maximum: 16,384 kinds and methods together.
    pub methods: Vec<(String, Vec<String>)>,
    /// The role of the node. Default: [`Role::Worker`], which runs children.
    pub role: Role,
    /// Labels set by the operator, visible to all members.
    pub labels: Labels,
    /// Initial metadata of registries. After joining, the node writes each key that has no value
    /// yet. Any concurrent write takes precedence. If the node knows that the key was deleted, the
    /// newer write wins instead.
    pub metadata: BTreeMap<(Scope, Name), Blob>,
    /// The nodes that may be members. The list must include this node. Default: all nodes. Set the
    /// same list on all nodes.
    ///
    /// After joining, the node publishes this list as the cluster's member list
    /// ([`Command::SetMembers`]). The node publishes nothing if the cluster already has a member
    /// list, or if an operator removed one in the last ten minutes. Concurrent changes by operators
    /// take precedence over this setting.
    ///
    /// [`Command::SetMembers`]: crate::Command::SetMembers
    pub members: Option<BTreeSet<NodeId>>,
    /// How long a member may be silent before it is considered down. Default: 3 s. A shorter
    /// timeout detects failures sooner, but marks slow members as down more often. All other
    /// timeouts of failure detection derive from `failure_timeout` and `heartbeat_interval`.
    ///
    /// A node waits longer while it runs late itself, or has a [lag](crate::Input::Lag).
    pub failure_timeout: Duration,
    /// The heartbeat interval. Default: 500 ms; maximum: a third of `failure_timeout`. Less
    /// frequent heartbeats save bandwidth, but delay failure detection. With fewer than five
    /// heartbeats per failure timeout, a single broken link can make a member seem down.
    pub heartbeat_interval: Duration,
    /// How long the cluster remembers a silent member and its journal. Default: 24 h. A forgotten
    /// node can only join again as a new incarnation.
    ///
    /// While a member is silent, the others also keep the journals of stopped nodes, and a record
    /// of each finished child of which that member may run a duplicate.
    ///
    /// A silent [client](Role::Client) is forgotten after 100 failure timeouts, if that is sooner.
    /// After half of that time without a member, it stops its processes, drops its copy of the
    /// cluster's state, and joins again.
    pub forget_after: Duration,
    /// The maximum difference between the wall clocks of two nodes. If the difference is larger,
    /// both nodes report [`Event::ClockDiffers`](crate::Event::ClockDiffers). Entities ignore a
    /// clock that differs by more from that of the cluster. Default:
    /// 500 ms.
    pub clock_tolerance: Duration,
    /// How long the start function of a process may take. Default: 10 s.
    pub start_timeout: Duration,
    /// The delay before the first restart of a failed child. Default: 100 ms. The delay doubles
    /// with each failure, up to `max_backoff`, and has jitter.
    pub min_backoff: Duration,
    /// The maximum restart delay. Default: 30 s. A child's restart delay is reset to `min_backoff`
    /// once the child has run for `max_backoff` without a failure.
    ///
    /// A child also backs off if it seems to kill its nodes: from the third node in a row that has
    /// died within twice this time after it claimed the child.
    pub max_backoff: Duration,
    /// How many children may be moving off this node at the same time, for rebalancing, a drain, a
    /// rollout or a leave. A child is unavailable while it moves.
    ///
    /// With the default, `usize::MAX`, the node chooses: it begins with 64, and goes up to 4,096
    /// while that does not make each move much slower. Set a number if stop hooks or starts use a
    /// service that rejects a burst of requests instead of queuing it.
    pub max_concurrent_moves: usize,
    /// The maximum number of children on this node, including those that are starting, stopping, or
    /// waiting for a restart. Default: no limit. Children beyond the limit run on other members.
    pub max_children: Option<usize>,
    /// How many members must have joined before this node starts children. Clients do not
    /// [count](Role::counts). Default: 1.
    ///
    /// A value above 1 makes the first members of a new cluster wait for more members, so that they
    /// do not start all children themselves. Once the minimum has been reached, the node keeps
    /// starting children even if the number of members drops again.
    pub min_members: usize,
    /// How long a newly started node waits for `min_members` members to join. Default: 30 s.
    pub min_members_wait: Duration,
    /// Whether a membership change moves running children to the members that their placement
    /// strategy now prefers. Default: [`Rebalance::ACTIVE`].
    pub rebalance: Rebalance,
    /// The weight of the node. With `Placement::Ring`, `Random` and `Bounded`, the node's share of
    /// the children is proportional to its weight. Default: [`Weight::DEFAULT`].
    pub weight: Weight,
    /// Custom placement strategies. Default: none. A child with a custom strategy runs only on
    /// nodes that list the strategy here.
    pub strategies: UserStrategies,
    /// A group for each number of [`Placement::Even`](crate::placement::Placement::Even), such as
    /// the database server of each shard. Each member then gets children of as few groups as
    /// possible. It applies to the sets that have exactly this many children. Default: empty.
    pub affinities: Vec<u32>,
    /// Maximum bytes of keys and values in one delta. Default and upper limit: 256 KiB. An entry
    /// that is larger than this setting is sent in its own delta. Lower the limit for a transport
    /// with small packets.
    pub max_delta_bytes: usize,
    /// The [size](crate::crdt::Journal::size) at which the journal of a node is full. Default: 256
    /// MiB, or about two million names. Maximum: 1 GiB. Values below 1 MiB count as 1 MiB. Set the
    /// same value on all nodes.
    ///
    /// The journal holds all replicated data that the node writes: names, groups, metadata, and the
    /// records of started and ended children. If its journal is full, a node refuses requests that
    /// add to the journal ([`RequestError::JournalFull`](crate::RequestError::JournalFull)). To
    /// guard against faulty members, a node limits its copy of any member's journal to four times
    /// `max_journal_bytes`.
    ///
    /// A node remembers ended children as ranges, and keeps one range for each 128 bytes of this
    /// limit, or two million by default. Each past run of a node takes a range, and so does each
    /// child that is alive among ended ones. Beyond the limit, the node drops the oldest ranges. A
    /// member that has been cut off since those children ended can then bring them back.
    pub max_journal_bytes: usize,
    /// Maximum size of this node's copies of all other journals together. Default: 2 GiB.
    ///
    /// Without this limit, a faulty peer could exhaust the memory with journals of fake members. At
    /// the limit, the node refuses further entries, even from correct members, and logs the
    /// refusal. Choose a value well above the total size of all journals, including those of down
    /// members.
    ///
    /// In the worst case, with unfinished transfers, a node holds twice this size plus 512 MiB of
    /// journals. With their indexes, it can use a few times as much memory.
    pub max_all_journals_bytes: usize,
    /// The rule that chooses the winner when two processes claim the same child or name. Default:
    /// the oldest process wins, but among copies of a child that cannot merge, the one in use does.
    /// Nodes with different rules reject each other.
    pub rule: Rule,
    /// The nodes that grant leases. Default: none. [`Mode::Exclusive`] and [`Quorum::Voters`]
    /// require voters. Nodes with different voters reject each other.
    pub voters: Option<Voters>,
    /// The durable store for this node's votes on changes of the voter set. Default: none. If the
    /// stored voter set is newer than `voters`, the node uses the stored set.
    pub voter_store: VoterStore,
    /// How each supervisor behaves when the network is partitioned. Default: each side of the
    /// partition runs all children. Nodes may list different supervisors, but reject each other if
    /// they list the same one with different modes. Maximum: 1,024 supervisors.
    pub modes: BTreeMap<Scope, Mode>,
    /// The supervisors, registries and group namespaces that this node declares. Default: none.
    /// Maximum: 256. Commands carry only the hash of a name, its [`Scope`], so all members see
    /// this list. They use it to show names, and to detect a misspelt one.
    pub namespaces: BTreeSet<(Namespace, String)>,
    /// Not a part of the stable API.
    #[doc(hidden)]
    pub tuning: Tuning,
}

/// Settings that only the simulator, tests and the crate `ordu` change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Tuning {
    /// Whether a node without seeds waits for [`Input::Seeds`](crate::Input::Seeds) before it
    /// starts a cluster. The wait lasts at most the failure timeout.
    pub awaits_seeds: bool,
    /// The supervisor whose children fail over at once, however many nodes have died under them.
    /// Shards need that: they pause the work that kills their nodes, and serve all other entities.
    pub without_crash_backoff: Option<Scope>,
    /// How often a node compares its journals with those of a random peer, to find entries that
    /// were lost in transit.
    pub digest_interval: Duration,
    /// How long an unsupervised process may take to stop after it has lost a name.
    pub conflict_grace: Duration,
    /// How many processes may be starting at the same time. Further starts are queued.
    pub starts_at_once: usize,
    /// The maximum number of entries in one delta. The default is also the upper limit.
    pub delta_entries_max: usize,
    /// About how many rows of its table of members a node sends with each heartbeat, to all peers
    /// together. With the default, clusters of up to 11 nodes always send the whole table.
    pub heartbeat_rows: usize,
    /// Lowers the bounds that only split work into batches, such as the steps of one input. With a
    /// value like 2, a small simulated cluster takes the paths of a huge one.
    pub batch_max: usize,
    /// Lowers [`HANDOVER_BYTES_MAX`], so that a test reaches it with a small state. All nodes need
    /// the same value.
    pub handover_bytes_max: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            awaits_seeds: false,
            without_crash_backoff: None,
            digest_interval: Duration::from_secs(1),
            conflict_grace: Duration::from_secs(1),
            starts_at_once: 1_000,
            delta_entries_max: DELTA_ENTRIES_MAX,
            heartbeat_rows: 128,
            batch_max: usize::MAX,
            handover_bytes_max: HANDOVER_BYTES_MAX,
        }
    }
}

impl Config {
    /// Returns the default configuration, without seeds.
    pub fn new(id: NodeId, address: Address) -> Self {
        Self {
            id,
            address,
            seeds: Vec::new(),
            may_create_cluster: true,
            kinds: Vec::new(),
            versions: Vec::new(),
            methods: Vec::new(),
            role: Role::default(),
            labels: Labels::new(),
            metadata: BTreeMap::new(),
            members: None,
            failure_timeout: Duration::from_secs(3),
            heartbeat_interval: Duration::from_millis(500),
            forget_after: Duration::from_secs(24 * 60 * 60),
            clock_tolerance: Duration::from_millis(500),
            start_timeout: Duration::from_secs(10),
            min_backoff: Duration::from_millis(100),
            max_backoff: Duration::from_secs(30),
            max_concurrent_moves: usize::MAX,
            max_children: None,
            min_members: 1,
            min_members_wait: Duration::from_secs(30),
            rebalance: Rebalance::default(),
            weight: Weight::DEFAULT,
            strategies: UserStrategies::default(),
            affinities: Vec::new(),
            max_delta_bytes: DELTA_BYTES_MAX,
            max_journal_bytes: 256 << 20,
            max_all_journals_bytes: 2 << 30,
            rule: Rule::default(),
            voters: None,
            voter_store: VoterStore::Absent,
            modes: BTreeMap::new(),
            namespaces: BTreeSet::new(),
            tuning: Tuning::default(),
        }
    }

    /// Checks that all settings are valid and consistent.
    ///
    /// # Errors
    ///
    /// Returns the first invalid setting.
    pub fn check(&self) -> Result<(), ConfigError> {
        let ms = |duration: Duration| usize::try_from(duration.as_millis()).unwrap_or(usize::MAX);
        // The keys are sorted by their registry.
        let registries: Vec<Scope> = self.metadata.keys().map(|(scope, _)| *scope).collect();
        let metadata_keys = registries.chunk_by(|a, b| a == b).map(<[_]>::len).max();
        let metadata_bytes = self.metadata.values().map(|value| value.len().max(1)).max();
        // The loop below rejects zero. Settings that may be zero use `max(1)` to pass that check.
        let settings = [
            ("heartbeat_interval", ms(self.heartbeat_interval), usize::MAX),
            ("digest_interval", ms(self.tuning.digest_interval), usize::MAX),
            ("min_backoff", ms(self.min_backoff), usize::MAX),
            ("starts_at_once", self.tuning.starts_at_once, usize::MAX),
            ("batch_max", self.tuning.batch_max, usize::MAX),
            ("max_concurrent_moves", self.max_concurrent_moves, usize::MAX),
            ("min_members", self.min_members.max(1), MEMBERS_MAX),
            ("members", self.members.as_ref().map_or(1, |listed| listed.len().max(1)), MEMBERS_MAX),
            ("delta_entries_max", self.tuning.delta_entries_max, DELTA_ENTRIES_MAX),
            ("max_delta_bytes", self.max_delta_bytes, DELTA_BYTES_MAX),
            ("max_journal_bytes", self.max_journal_bytes, JOURNAL_BYTES_MAX),
            ("max_all_journals_bytes", self.max_all_journals_bytes, usize::MAX),
            ("kinds", self.kinds.len().max(self.versions.len()).max(1), KINDS_MAX),
            ("methods", self.method_hashes().count().max(1), METHODS_MAX),
            ("modes", self.modes.len().max(1), KINDS_MAX),
            ("namespaces", self.namespaces.len().max(1), NAMESPACES_MAX),
            ("strategies", self.strategies.names().count().max(1), STRATEGIES_MAX),
            ("metadata keys", metadata_keys.unwrap_or(1), METADATA_ENTRIES_MAX),
            ("metadata value", metadata_bytes.unwrap_or(1), VALUE_BYTES_MAX),
        ];
        for (what, value, max) in settings {
            if value == 0 {
                return Err(ConfigError::Zero { what });
            }
            if max < value {
                return Err(ConfigError::TooLarge { what, value, max });
            }
        }
        // Each row is `(what, value, unit, count)`. `value` must be at least `count` times `unit`.
        let times = [
            ("failure_timeout", self.failure_timeout, self.heartbeat_interval, 3),
            ("forget_after", self.forget_after, self.failure_timeout, 4),
        ];
        for (what, value, unit, count) in times {
            if unit.checked_mul(count).is_none_or(|min| value < min) {
                return Err(ConfigError::TooShort { what, value, min: unit.saturating_mul(count) });
            }
        }
        if self.members.as_ref().is_some_and(|listed| !listed.contains(&self.id)) {
            return Err(ConfigError::NotListed { node: self.id.clone() });
        }
        self.check_modes()?;
        let invalid_names = [
            ("conflict rule", self.rule.invalid_name()),
            ("placement strategy", self.strategies.invalid_name()),
        ];
        for (what, invalid) in invalid_names {
            if let Some(name) = invalid {
                return Err(ConfigError::InvalidName { what, name: name.to_owned() });
            }
        }
        Ok(())
    }

    fn check_modes(&self) -> Result<(), ConfigError> {
        if let Some(voters) = &self.voters {
            voters.check()?;
            return self.check_stored(voters);
        }
        let asks = |mode: &Mode| mode.is_exclusive() || mode.quorum() == Some(Quorum::Voters);
        match self.modes.iter().find(|(_, mode)| asks(mode)) {
            Some((&supervisor, _)) => Err(ConfigError::NoVoters { supervisor }),
            None => Ok(()),
        }
    }

    fn check_stored(&self, voters: &Voters) -> Result<(), ConfigError> {
        let Some(record) = self.voter_store.record() else { return Ok(()) };
        let stored = &record.voter_set;
        let named = VoterSet::of(voters);
        if named.epoch < stored.epoch && !stored.follows(&named)
            || named.epoch == stored.epoch && named.nodes != stored.nodes
        {
            let stored = stored.to_string();
            let named = named.to_string();
            return Err(ConfigError::VoterSetMismatch { stored, named });
        }
        Ok(())
    }

    /// Returns how long a silent member is expected to return at any moment: 100 failure timeouts,
    /// which is five minutes by default. After that, a client is forgotten, and another member is
    /// no longer reported as missing unless something depends on it.
    pub(crate) fn brief_absence(&self) -> Duration {
        self.failure_timeout.saturating_mul(100).min(self.forget_after)
    }

    /// Returns the effective value of [`max_journal_bytes`](Self::max_journal_bytes).
    pub(crate) fn journal_limit(&self) -> usize {
        self.max_journal_bytes.max(1 << 20)
    }

    /// Returns whether the children of the supervisor `scope` run under leases.
    pub(crate) fn is_exclusive(&self, scope: Scope) -> bool {
        self.modes.get(&scope).is_some_and(|mode| mode.is_exclusive())
    }

    /// Returns the settings on which this node and its peers must not disagree.
    pub(crate) fn shared_settings(&self) -> SharedSettings {
        let voters = self.voters.as_ref();
        let times = voters.map(|voters| (voters.lease, voters.rate_error_ppm));
        let modes = self.modes.iter().filter(|(_, mode)| **mode != Mode::default());
        SharedSettings {
            voter_set: voters.map(VoterSet::of),
            digest: hash64(&codec::encode(&times)),
            modes: modes.map(|(scope, mode)| (*scope, *mode)).collect(),
        }
    }

    /// Returns the mode of the supervisor `scope`, unless it is the default.
    pub(crate) fn declared_mode(&self, scope: Scope) -> Option<Mode> {
        self.modes.get(&scope).copied().filter(|mode| *mode != Mode::default())
    }

    /// Says how this node declares the supervisor `scope`, for an error message.
    pub(crate) fn describe_mode(&self, scope: Scope) -> String {
        let mode = self.declared_mode(scope).unwrap_or_default();
        match self.namespaces.iter().find(|(_, name)| Scope::named(name) == scope) {
            Some((_, name)) => format!("this node declares supervisor {name:?} as {mode:?}"),
            None => format!("this node declares supervisor {scope:?} as {mode:?}"),
        }
    }

    /// Each kind also counts with an empty name, which shows that its methods are listed.
    pub(crate) fn method_hashes(&self) -> impl Iterator<Item = MethodHash> {
        self.methods.iter().flat_map(|(kind, methods)| {
            let names = methods.iter().map(String::as_str).chain([""]);
            names.map(|method| MethodHash::of(kind, method))
        })
    }

    pub(crate) fn delta_limits(&self) -> DeltaLimits {
        DeltaLimits { entries: self.tuning.delta_entries_max, bytes: self.max_delta_bytes }
    }
}

/// Why a configuration is invalid.
///
/// A field `what` names the setting.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A setting is zero, or a duration is below one millisecond.
    #[error("{what} must not be zero")]
    Zero {
        /// The name of the setting.
        what: &'static str,
    },
    /// A setting is above its limit. If the setting is `Config::metadata`, store that data outside
    /// the cluster instead.
    #[error("{what} of {value} exceeds the limit of {max}")]
    TooLarge {
        /// The name of the setting.
        what: &'static str,
        /// The configured value, in the unit of the setting.
        value: usize,
        /// The highest valid value, in the same unit.
        max: usize,
    },
    /// `failure_timeout` is below three heartbeat intervals, or `forget_after` is below four
    /// failure timeouts. A shorter `failure_timeout` could mark members as down after one lost
    /// heartbeat. With a shorter `forget_after`, one node could forget a silent member while other
    /// nodes still wait for that member.
    #[error("{what} of {value:?} is below the minimum of {min:?}")]
    TooShort {
        /// The name of the setting.
        what: &'static str,
        /// The configured duration.
        value: Duration,
        /// The minimum, which depends on other settings.
        min: Duration,
    },
    /// A duration is above its limit.
    #[error("{what} of {value:?} exceeds the limit of {max:?}")]
    TooLong {
        /// The name of the setting.
        what: &'static str,
        /// The configured duration.
        value: Duration,
        /// The longest valid duration.
        max: Duration,
    },
    /// The node is not on its own list of members, so it would leave at once.
    #[error("{node} is not on the list of members; add it")]
    NotListed {
        /// The name of this node.
        node: NodeId,
    },
    /// A supervisor needs voters, for leases or for its quorum, but no voters are configured.
    #[error(
        "supervisor {supervisor:?} needs voters for leases or its quorum, but none are configured"
    )]
    NoVoters {
        /// The supervisor with a mode that needs voters.
        supervisor: Scope,
    },
    /// The stored voter set is neither the configured set nor a later version of it. Change the
    /// configuration to match the stored voter set.
    ///
    /// To replace the stored voter set instead, stop all nodes and wait for the duration that
    /// [`Voters::promise`] returns. Then configure the new voters with a higher epoch.
    #[error("the stored voters ({stored}) do not follow from the configured ones ({named})")]
    VoterSetMismatch {
        /// The stored voter set, as text.
        stored: String,
        /// The configured voter set, as text.
        named: String,
    },
    /// The voters are invalid.
    #[error(transparent)]
    Voters(#[from] VotersError),
    /// The name of a custom conflict rule or placement strategy is invalid, or is a built-in name.
    #[error("invalid {what} name {name:?}; use 1 to 64 bytes, and no built-in name")]
    InvalidName {
        /// The kind of item that has the invalid name: "conflict rule" or "placement strategy".
        what: &'static str,
        /// The name of the rule or strategy.
        name: String,
    },
    /// The [`Access`](crate::driver::Access) or the seed of an embedded node is unusable.
    #[error("cannot secure the connections of this node: {reason}")]
    Access {
        /// What is wrong, and what to do.
        reason: String,
    },
}

#[cfg(test)]
mod tests {
    use core::assert_matches;

    use ordu_fixtures::golden::Samples;

    use super::*;
    use crate::spec::{Candidate, Choice, PlacementStrategy};
    use crate::testing::network::{address, id};

    struct Named(String);

    impl PlacementStrategy for Named {
        fn name(&self) -> &str {
            &self.0
        }

        fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
            choice.able().last()
        }
    }

    fn config() -> Config {
        Config::new(id(0), address(0))
    }

    fn check(change: impl FnOnce(&mut Config)) -> Result<(), ConfigError> {
        let mut config = config();
        change(&mut config);
        config.check()
    }

    fn metadata(count: usize, bytes: usize) -> BTreeMap<(Scope, Name), Blob> {
        let key =
            |number: usize| (Scope::named("default"), Name::new(&*number.to_string()).unwrap());
        (0..count).map(|number| (key(number), Blob::from(alloc::vec![7; bytes]))).collect()
    }

    #[test]
    fn settings_are_accepted_up_to_their_limits() {
        let limit = |what, max, set: fn(&mut Config, usize)| {
            let [least, most, more] =
                [1, max, max + 1].map(|value| check(|config| set(config, value)));
            let too_large = ConfigError::TooLarge { what, value: max + 1, max };
            assert_eq!((least, most, more), (Ok(()), Ok(()), Err(too_large)));
        };
        limit("delta_entries_max", 8_192, |config, count| config.tuning.delta_entries_max = count);
        limit("namespaces", 256, |config, count| {
            let declared = |number: usize| (Namespace::Registry, number.to_string());
            config.namespaces = (0..count).map(declared).collect();
        });
        limit("max_delta_bytes", 262_144, |config, bytes| config.max_delta_bytes = bytes);
        limit("metadata keys", METADATA_ENTRIES_MAX, |config, count| {
            config.metadata = metadata(count, 1)
        });
        limit("metadata value", VALUE_BYTES_MAX, |config, bytes| {
            config.metadata = metadata(1, bytes)
        });
        limit("members", MEMBERS_MAX, |config, count| {
            config.members = Some((0..count).map(id).collect())
        });
        limit("strategies", 64, |config, count| {
            (0..count).for_each(|number| config.strategies.insert(Named(number.to_string())));
        });
        limit("kinds", KINDS_MAX, |config, count| config.kinds = alloc::vec!["cart".into(); count]);
        limit("min_members", 1_024, |config, count| config.min_members = count);
        assert_eq!(config().delta_limits(), DeltaLimits::default());

        let text = check(|config| config.tuning.delta_entries_max += 1).unwrap_err().to_string();
        assert_eq!(text, "delta_entries_max of 8193 exceeds the limit of 8192");
    }

    #[test]
    fn strategies_need_a_valid_name() {
        let what = "placement strategy";
        let long = "x".repeat(65);
        let with = |name: &str| {
            let mut config = config();
            for name in ["fine/1", name] {
                config.strategies.insert(Named(name.into()));
            }
            config
        };
        for name in ["ring/1", "random/1", "bounded/1", "spread/1", "even/1", "", "a\nb", &long] {
            let refusal = ConfigError::InvalidName { what, name: name.into() };
            assert_eq!(with(name).check(), Err(refusal));
        }
        assert_eq!((with("ring/2").check(), with(&long[1..]).check()), (Ok(()), Ok(())));
    }

    #[test]
    fn weights_out_of_range_are_rejected_also_from_peers() {
        for (points, is_valid) in [(0, false), (4_096, true), (4_097, false), (u16::MAX, false)] {
            let weight = Weight::new(points);
            assert_eq!(weight.is_some(), is_valid, "{points}");
            assert_eq!(codec::decode(&codec::encode(&points)).ok(), weight);
            assert!(weight.is_none_or(|weight| codec::encode(&weight) == codec::encode(&points)));
        }
    }

    #[test]
    fn empty_settings_are_rejected() {
        let text = |change: fn(&mut Config)| check(change).unwrap_err().to_string();
        assert_eq!(
            text(|config| config.tuning.delta_entries_max = 0),
            "delta_entries_max must not be zero"
        );
        assert_eq!(text(|config| config.max_delta_bytes = 0), "max_delta_bytes must not be zero");
        assert_eq!(
            text(|config| config.max_concurrent_moves = 0),
            "max_concurrent_moves must not be zero"
        );
        assert_eq!(
            text(|config| config.max_journal_bytes = 0),
            "max_journal_bytes must not be zero"
        );
        let zero = |what| Err(ConfigError::Zero { what });
        assert_eq!(
            check(|config| config.heartbeat_interval = Duration::ZERO),
            zero("heartbeat_interval")
        );
        assert_eq!(
            check(|config| config.tuning.digest_interval = Duration::ZERO),
            zero("digest_interval")
        );
        assert_eq!(check(|config| config.min_backoff = Duration::ZERO), zero("min_backoff"));
        assert!(
            text(|config| config.voters = Some(Voters::new([]))).contains("0 voters configured")
        );
        let unlisted = check(|config| config.members = Some(BTreeSet::new()));
        assert_eq!(unlisted, Err(ConfigError::NotListed { node: id(0) }));
    }

    #[test]
    fn timeouts_are_accepted_from_their_minimum_and_do_not_overflow() {
        let check = |[heartbeat_interval, failure_timeout, forget_after]: [Duration; 3]| {
            Config { heartbeat_interval, failure_timeout, forget_after, ..config() }.check()
        };
        assert_eq!(check([1, 3, 12].map(Duration::from_secs)), Ok(()));
        for times in [[1, 0, 12].map(Duration::from_secs), [Duration::MAX; 3]] {
            let refusal = check(times);
            assert_matches!(refusal, Err(ConfigError::TooShort { what: "failure_timeout", .. }));
        }
        let refusal = check([Duration::from_secs(1), Duration::MAX / 2, Duration::MAX]);
        assert_matches!(refusal, Err(ConfigError::TooShort { what: "forget_after", .. }));
    }

    /// Nodes compare these hashes. The defaults of `Voters` are a part of them.
    #[test]
    fn golden_settings_keep_their_hashes() {
        let voters = Voters::new([NodeId::new("a").unwrap()]);
        let mut samples = Samples::default();
        samples.add("voter set", &VoterSet::of(&voters).fingerprint().to_be_bytes());
        samples.add_variants("settings", |mode: &Mode| {
            let mut config = Config::new(id(0), address(0));
            config.voters = Some(voters.clone());
            config.modes.insert(Scope::named("shop"), *mode);
            codec::encode(&config.shared_settings())
        });
        samples.assert_golden("protocol-4/settings.txt");
    }
}
