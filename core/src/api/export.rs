//! Exports the cluster-wide state, so that a new cluster can start with it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::codec::{DecodeError, FileHeader, decode_first, encode};
use crate::types::limits::{MEMBERS_MAX, VALUE_BYTES_MAX};
use crate::types::{Blob, Name, NodeId, Scope};
use crate::wire::entry::{Entry as _, Key, SpecEntry};

/// The cluster-wide state: the children that have not ended, the metadata of registries, and the
/// member list (if the cluster has one).
///
/// [`Node::export`](crate::Node::export) creates an `Export`, and
/// [`Config::restore`](crate::Config::restore) passes it to the nodes of a new cluster. Each child
/// keeps its id, name and creation time. The export does not contain the state of processes, so
/// each child starts again from its start arguments.
///
/// # Example
///
/// ```
/// use ordu_core::{Address, Config, Export, Node, NodeId, Time};
///
/// let config = Config::new(NodeId::new("a")?, Address::new("127.0.0.1:4000")?);
/// let before = Node::new(config.clone(), 7, Time::ZERO);
/// let kept: Vec<u8> = before.export().encode();
///
/// let restore = Export::decode(&kept)?;
/// assert_eq!(restore.children(), 0);
/// let after = Node::new(Config { restore, ..config }, 8, Time::ZERO);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Export {
    /// The specifications of children, as encoded keys and journal entries.
    pub(crate) children: Vec<(Blob, Blob)>,
    pub(crate) metadata: Vec<(Scope, Name, Blob)>,
    pub(crate) members: Option<BTreeSet<NodeId>>,
}

impl Export {
    /// The header of every encoded export.
    const FILE_HEADER: FileHeader =
        FileHeader { magic: *b"ordu\0exp", format: 1, kind: "cluster export" };

    /// Returns the number of exported children.
    pub fn children(&self) -> usize {
        self.children.len()
    }

    pub(crate) fn registries_of_children(&self) -> impl Iterator<Item = Scope> {
        let specs = self.children.iter().filter_map(|(_, entry)| SpecEntry::decode(entry));
        specs.filter_map(|entry| entry.spec.name.as_ref().map(|(registry, _)| *registry))
    }

    /// Returns the number of metadata entries in all registries.
    pub fn metadata(&self) -> usize {
        self.metadata.len()
    }

    /// Returns the list of nodes that are allowed to be members, if the exported cluster had such a
    /// list.
    pub fn members(&self) -> Option<&BTreeSet<NodeId>> {
        self.members.as_ref()
    }

    /// Encodes the export. The encoding adds about 40 bytes to each child specification and each
    /// metadata value.
    pub fn encode(&self) -> Vec<u8> {
        Self::FILE_HEADER.prepend_to(&encode(self))
    }

    /// Decodes an export.
    ///
    /// Never panics. A forged length prefix can make the decoder allocate up to 2 GiB. That limit
    /// drops to 16 MiB if `bytes` is shorter than 1 MiB.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` are not a complete, valid export, or have a different format version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let body = Self::FILE_HEADER.verify(bytes)?;
        let (export, used) = decode_first::<Self>(body).map_err(|_| DecodeError::Malformed)?;
        let is_valid = used == body.len() && export.is_valid();
        is_valid.then_some(export).ok_or(DecodeError::Malformed)
    }

    fn is_valid(&self) -> bool {
        let is_spec = |(key, entry): &(Blob, Blob)| {
            matches!(Key::decode(key), Some(Key::Spec(..))) && SpecEntry::decode(entry).is_some()
        };
        let members = self.members.as_ref().is_none_or(|m| (1..=MEMBERS_MAX).contains(&m.len()));
        members
            && self.children.iter().all(is_spec)
            && self.metadata.iter().all(|(_, _, value)| value.len() <= VALUE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn export() -> Export {
        let scope = Scope::named("default");
        let entry = |text: &str| (scope, Name::new(text).unwrap(), Blob::from("value"));
        let members = BTreeSet::from([NodeId::new("a").unwrap()]);
        let metadata = ["one", "two"].map(entry).to_vec();
        Export { children: Vec::new(), metadata, members: Some(members) }
    }

    #[test]
    fn encoded_export_is_decoded() {
        let export = export();
        assert_eq!(Export::decode(&export.encode()), Ok(export));
        assert_eq!(Export::decode(&Export::default().encode()), Ok(Export::default()));
    }

    #[test]
    fn altered_exports_are_refused() {
        let bytes = export().encode();
        for length in 0..bytes.len() {
            assert!(Export::decode(&bytes[..length]).is_err(), "truncated after {length}");
        }
        for place in 0..bytes.len() {
            let mut altered = bytes.clone();
            altered[place] ^= 1;
            assert!(Export::decode(&altered).is_err(), "byte {place} was changed");
        }
        let altered = |place: usize, byte: u8| {
            let mut bytes = bytes.clone();
            bytes[place] = byte;
            Export::decode(&bytes).unwrap_err()
        };
        assert_eq!(altered(0, b'x'), DecodeError::OtherKind { expected: "cluster export" });
        assert_eq!(altered(8, 2), DecodeError::OtherFormat { format: 2, ours: 1 });
        assert!(matches!(altered(17, 1), DecodeError::TooLong { .. }));
        assert_eq!(altered(bytes.len() - 1, 0xff), DecodeError::Damaged);
    }

    #[test]
    fn malformed_exports_are_refused() {
        let odd = [
            Export { children: [(Blob::from("key"), Blob::from("entry"))].into(), ..export() },
            Export { members: Some(BTreeSet::new()), ..export() },
            Export {
                metadata: [(
                    Scope::named("default"),
                    Name::new("long").unwrap(),
                    Blob::from(alloc::vec![0; VALUE_BYTES_MAX + 1]),
                )]
                .into(),
                ..export()
            },
        ];
        for export in odd {
            let decoded = Export::decode(&export.encode());
            assert_eq!(decoded, Err(DecodeError::Malformed));
        }
    }
}
