//! Queries over many names.

use std::fmt;

use ordu_core::{Holder, Name};

use crate::api::registry::Registry;
use crate::engine::view::RegistryPart;

/// How much longer the next copy is, if too few names have passed the filters.
const COPY_GROWTH: usize = 16;

/// A query over the names of a registry. Call [`entries`](Self::entries), [`names`](Self::names) or
/// [`count`](Self::count) to run it.
///
/// The result is a consistent snapshot of the node's view. A query does not wait for other nodes.
///
/// Takes O(log n) time for n names, plus about 150 ns for each name in the range that
/// [`prefix`](Self::prefix) and [`after`](Self::after) define. A query ends soon after it
/// has reached its [`limit`](Self::limit). During a query, the node cannot change any
/// name, and handles no other inputs. Therefore read a registry with a million names in pages.
///
/// # Example
///
/// ```no_run
/// # fn example(node: &ordu::Node) {
/// let carts = node.registry().select().prefix("cart/");
/// let heavy = carts.filter(|_, found| found.value.len() > 1_000).limit(10);
/// for (name, found) in heavy.entries() {
///     println!("{name} is held by {}", found.process);
/// }
/// # }
/// ```
#[must_use = "a query only runs when `entries`, `names` or `count` is called"]
pub struct Select<'a> {
    registry: Registry,
    part: RegistryPart,
    limit: usize,
    filters: Vec<Box<Filter<'a>>>,
}

type Filter<'a> = dyn Fn(&Name, &Holder) -> bool + Send + 'a;

impl Registry {
    /// Starts a query over many names.
    pub fn select<'a>(&self) -> Select<'a> {
        let registry = self.clone();
        let part = RegistryPart::default();
        Select { registry, part, limit: usize::MAX, filters: Vec::new() }
    }
}

impl<'a> Select<'a> {
    /// Selects only names that begin with `prefix`.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.part.prefix = prefix.as_ref().to_vec();
        self
    }

    /// Selects only names after `name` in byte order. To get the next page of names, pass the last
    /// name of the previous page.
    pub fn after(mut self, name: impl AsRef<[u8]>) -> Self {
        self.part.after = Some(name.as_ref().to_vec());
        self
    }

    /// Selects only names for which `wanted` returns true. If there are several filters, a name
    /// must match all of them.
    ///
    /// Filters run on a copy of the names, so a slow filter does not delay the node. With a
    /// [`limit`](Self::limit), a filter can see a name more than once.
    pub fn filter(mut self, wanted: impl Fn(&Name, &Holder) -> bool + Send + 'a) -> Self {
        self.filters.push(Box::new(wanted));
        self
    }

    /// Limits the result to the first `limit` matching names.
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = limit;
        self
    }

    /// Returns the matching names and their holders, in byte order of the names.
    pub fn entries(self) -> Vec<(Name, Holder)> {
        let scope = self.registry.scope;
        let view = self.registry.node.view();
        let fits = |entry: &(Name, Holder)| self.filters.iter().all(|f| f(&entry.0, &entry.1));
        let mut taken = self.limit;
        // Each attempt copies from the start again, so that its names are of one moment.
        loop {
            let copy = view.names(scope, &self.part, taken);
            let is_whole = copy.len() < taken;
            let entries = Vec::from_iter(copy.into_iter().filter(fits).take(self.limit));
            if is_whole || entries.len() == self.limit {
                return entries;
            }
            taken = taken.saturating_mul(COPY_GROWTH);
        }
    }

    /// Returns the matching names in byte order.
    pub fn names(self) -> Vec<Name> {
        self.entries().into_iter().map(|(name, _)| name).collect()
    }

    /// Returns the number of matching names.
    pub fn count(self) -> usize {
        if !self.filters.is_empty() {
            return self.entries().len();
        }
        let scope = self.registry.scope;
        let tables = self.registry.node.view().read();
        tables.scope(scope).part(&self.part).take(self.limit).count()
    }
}

impl fmt::Debug for Select<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Select").field("part", &self.part).finish_non_exhaustive()
    }
}
