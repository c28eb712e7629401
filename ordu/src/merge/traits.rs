//! The traits of values that merge.

use serde::Serialize;

use crate::merge::placement::Placement;
use crate::merge::versions::Sides;

/// A value that can take in the changes of another copy of itself.
///
/// If the state of a child implements this trait, the winner of a conflict merges the state of the
/// loser. A `#[ordu(merge)]` hook runs in place of that, and can call
/// `ordu::Merge::merge(self, other)`.
///
/// [Derive](macro@crate::Merge) the trait for a struct of the types in [`merge`](crate::merge).
/// Implement it by hand to use another CRDT as a field of such a struct.
#[diagnostic::on_unimplemented(
    message = "Ordu cannot tell how to merge two copies of `{Self}`",
    label = "use a type of `ordu::merge`, or a struct with `#[derive(ordu::Merge)]`",
    note = "`Counter` adds up, `Register<T>` keeps the latest write, and `Max<T>` the greatest \
            value; `Set<T>` and `Map<K, V>` keep insertions and removals",
    note = "for a list, use a `Set` or a `Map` whose keys sort by time, such as \
            `(cx.wall_time(), author)`; both copies would hand out the same positions",
    note = "if the field never changes after `new`, or is a cache, mark it `#[merge(fixed)]`"
)]
pub trait Merge {
    /// Adds the changes that `other` has, and this value lacks.
    ///
    /// The result must not depend on which copy is `self`, nor change if `other` arrives again.
    fn merge(&mut self, other: Self);
}

/// A value that a [`Map`](crate::merge::Map) can hold: a type of this module, or a struct of such
/// types that derives [`Merge`](macro@crate::Merge) and has no fixed field.
///
/// Removing a key must undo exactly the changes that the map has seen. So the value numbers its
/// changes as the map does, which a merge by hand cannot.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be a value of a `merge::Map`",
    label = "use a type of `ordu::merge`, or a struct of such types with `#[derive(ordu::Merge)]`",
    note = "`Counter` adds up, `Register<T>` keeps the latest write, and `Max<T>` the greatest \
            value",
    note = "both copies can insert one key with different values, so such a struct needs a \
            `Register` in place of a fixed field"
)]
pub trait MapValue: Merge + Serialize + Sized {
    /// Tells the value what its map does with it.
    #[doc(hidden)]
    fn place(&mut self, placement: Placement);

    /// Merges the value that the other map has under the same key, if it has one.
    #[doc(hidden)]
    fn join(&mut self, other: Option<Self>, sides: Sides<'_>);

    /// Returns whether the value contains no write.
    #[doc(hidden)]
    fn is_blank(&self) -> bool;
}
