//! The tree with the rows of the last checkpoint, and the one that receives a snapshot.

use std::io;
use std::sync::Arc;

use crate::disk::Directory;
use crate::engine::{Tree, damage};
use crate::frame::parse;
use crate::protocol::{Head, Rows, encode};
use crate::rows::{HEAD, Memtable};

/// A checkpoint is due when the changed rows, or the entries that a restart would apply again,
/// take this much memory.
pub(super) const CHECKPOINT_BYTES: u64 = 16 << 20;

const TREE_PREFIX: &str = "rows-";

fn name(number: u64) -> String {
    format!("{TREE_PREFIX}{number}")
}

pub(super) struct Trees {
    current: Arc<dyn Tree>,
    staged: Option<Staged>,
    /// The highest number that a tree has had.
    last_number: u64,
}

/// A snapshot that is still being received.
struct Staged {
    number: u64,
    tree: Arc<dyn Tree>,
    /// The rows that the tree lacks.
    changes: Memtable,
}

impl Trees {
    /// Also returns the head of the last checkpoint.
    pub(super) fn open(directory: &Directory) -> io::Result<(Self, Head)> {
        let volume = directory.volume();
        let number = directory.label().tree;
        let opened = number.map(|number| volume.open_tree(&name(number))).transpose()?;
        for found in volume.names()? {
            if found.starts_with(TREE_PREFIX) && Some(&found) != number.map(name).as_ref() {
                volume.remove(&found)?;
            }
        }
        let current = match opened {
            Some(tree) => tree,
            None => {
                let tree = volume.create_tree(&name(0))?;
                write(&*tree, &Memtable::default(), &Head::default())?;
                directory.relabel(|label| label.tree = Some(0))?;
                tree
            }
        };
        let saved = current.get(HEAD)?.ok_or_else(|| damage("the rows have no head"))?;
        let head = parse(&saved)?;
        let last_number = number.unwrap_or(0);
        Ok((Self { current, staged: None, last_number }, head))
    }

    pub(super) fn current(&self) -> &Arc<dyn Tree> {
        &self.current
    }

    /// Returns whether a discarded tree, or a replaced file of the current one, is still on the
    /// disk.
    pub(super) fn has_leftovers(&self, directory: &Directory) -> io::Result<bool> {
        let in_use = 1 + usize::from(self.staged.is_some());
        let names = directory.volume().names()?;
        let on_disk = names.iter().filter(|name| name.starts_with(TREE_PREFIX)).count();
        Ok(in_use < on_disk || self.current.has_leftovers()?)
    }

    pub(super) fn save(&self, head: &Head, changes: &Memtable) -> io::Result<()> {
        write(&*self.current, changes, head)
    }

    pub(super) fn discard_staged(&mut self) {
        if let Some(abandoned) = self.staged.take() {
            abandoned.tree.discard();
        }
    }

    pub(super) fn begin_staging(&mut self, directory: &Directory) -> io::Result<()> {
        self.discard_staged();
        self.last_number += 1;
        let number = self.last_number;
        let tree = directory.volume().create_tree(&name(number))?;
        self.staged = Some(Staged { number, tree, changes: Memtable::default() });
        Ok(())
    }

    /// Returns the staged tree if it has got a new file.
    pub(super) fn stage(&mut self, shards: u32, rows: Rows) -> io::Result<Option<&Arc<dyn Tree>>> {
        let staged = self.staged.as_mut().expect("the first page begins a snapshot");
        for (id, row) in rows {
            staged.changes.write(&id, Some(row), shards);
        }
        if staged.changes.bytes() < CHECKPOINT_BYTES {
            return Ok(None);
        }
        write(&*staged.tree, &std::mem::take(&mut staged.changes), &Head::default())?;
        Ok(Some(&staged.tree))
    }

    /// Makes the staged tree the current one.
    pub(super) fn install(&mut self, directory: &Directory, head: &Head) -> io::Result<()> {
        let staged = self.staged.take().expect("a page precedes the end of a snapshot");
        write(&*staged.tree, &staged.changes, head)?;
        directory.relabel(|label| label.tree = Some(staged.number))?;
        std::mem::replace(&mut self.current, staged.tree).discard();
        Ok(())
    }
}

fn write(tree: &dyn Tree, changes: &Memtable, head: &Head) -> io::Result<()> {
    changes.save(tree, encode(head))
}
