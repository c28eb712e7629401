//! One event of one node.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use ordu::internal::history::{self, Occurrence, Wording};
use ordu_core::internal::hash64;
use ordu_core::{ChildId, Name, NodeId};

use crate::convert::text::name_text;
use crate::model::{Event, Severity};

/// The kind of the events that operators cause.
const ACTION: &str = "action";

/// Identifies an event, and orders all events in the same way on each console.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Key {
    pub(super) wall_ms: u64,
    /// The hash of the node that has recorded the event.
    node: u64,
    number: u64,
}

impl Key {
    pub(super) const fn first_at(wall_ms: u64) -> Self {
        Self { wall_ms, node: 0, number: 0 }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.wall_ms, self.node, self.number)
    }
}

impl FromStr for Key {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let numbers: Vec<u64> =
            text.split('-').map(str::parse).collect::<Result<_, _>>().map_err(drop)?;
        let [wall_ms, node, number] = numbers.try_into().map_err(drop)?;
        Ok(Self { wall_ms, node, number })
    }
}

/// A wording as one node has used it.
#[derive(Debug)]
pub(super) struct Phrase {
    node: NodeId,
    wording: Wording,
    /// The hash of what similar events have in common.
    similarity: u64,
}

impl Phrase {
    pub(super) fn new(node: &NodeId, wording: Wording) -> Self {
        let Wording { kind, text, plural, is_of_shard, .. } = &wording;
        let common = format!("{kind} {is_of_shard} {}", plural.as_ref().unwrap_or(text));
        Self { node: node.clone(), similarity: hash64(common.as_bytes()), wording }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Single {
    phrase: Arc<Phrase>,
    pub(super) child: Option<ChildId>,
    pub(super) name: Option<Name>,
    /// Equal for events that can share an entry.
    pub(super) similarity: u64,
}

impl Single {
    pub(super) fn new(phrase: &Arc<Phrase>, occurrence: Occurrence) -> (Key, Self) {
        let Occurrence { number, wall_ms, child, name } = occurrence;
        let key = Key { wall_ms, node: hash64(phrase.node.as_str().as_bytes()), number };
        let Wording { kind, plural, .. } = &phrase.wording;
        // An action has an entry of its own, unless it is a part of a series.
        let similarity = match kind == ACTION && plural.is_none() {
            true => hash64(key.to_string().as_bytes()),
            false => phrase.similarity,
        };
        (key, Self { phrase: Arc::clone(phrase), child, name, similarity })
    }

    pub(super) fn node(&self) -> &NodeId {
        &self.phrase.node
    }

    pub(super) fn wording(&self) -> &Wording {
        &self.phrase.wording
    }

    pub(super) fn is_action(&self) -> bool {
        self.wording().kind == ACTION
    }

    pub(super) fn is_duplicate(&self) -> bool {
        self.wording().kind == "conflict_resolved"
    }

    pub(super) fn event(&self, key: Key) -> Event {
        let Wording { text, kind, severity, member, is_loss, .. } = self.wording();
        let name = self.name.as_ref().map(name_text);
        Event {
            id: key.number,
            time_ms: key.wall_ms,
            severity: match severity {
                history::Severity::Info => Severity::Info,
                history::Severity::Warning => Severity::Warning,
                history::Severity::Error => Severity::Error,
            },
            kind: kind.clone(),
            text: match (self.child, &name) {
                (Some(_), Some(name)) => format!("{name} {text}"),
                (Some(child), None) => format!("child {child:?} {text}"),
                (None, Some(name)) => format!("the name {name} {text}"),
                (None, None) => text.clone(),
            },
            count: 1,
            child: self.child.map(|child| child.to_string()),
            name,
            member: member.as_ref().map(ToString::to_string),
            is_loss: *is_loss,
            entry: None,
        }
    }

    /// Returns the text that follows the number of several events like this one.
    pub(super) fn plural(&self) -> String {
        let Wording { text, plural, is_of_shard, .. } = self.wording();
        let noun = match (self.child, is_of_shard) {
            (None, _) => "names",
            (Some(_), true) => "shards",
            (Some(_), false) => "children",
        };
        plural.clone().unwrap_or_else(|| format!("{noun} {text}"))
    }
}
