//! Process groups.

use serde::{Deserialize, Serialize};

use crate::model::requests::ChildName;

/// One page of the groups in a namespace.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Groups {
    /// The groups, in byte order.
    pub groups: Vec<Group>,
    /// The parameter `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

/// A group that has members.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Group {
    /// The name. If it is not printable text, it is `$hex:` and its digits.
    pub name: String,
    /// The name of its namespace.
    pub namespace: String,
    /// The number of its members.
    pub members: usize,
}

/// One page of the members of a group.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupMembers {
    /// The members, sorted by the text of their process ids.
    pub members: Vec<GroupMember>,
    /// The number of members on all pages.
    pub total: usize,
    /// The parameter `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

/// A process in a group.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupMember {
    /// The node of the process.
    pub node: String,
    /// The id of the process.
    pub process: String,
    /// The child that it runs; `None` for a subscription, or a process without a supervisor.
    pub child: Option<ChildName>,
}
