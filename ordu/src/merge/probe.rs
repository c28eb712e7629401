//! Lets the code of `#[ordu::child]` ask whether a type merges. A macro sees no types.
//!
//! An inherent item hides the item of a trait with the same name, but only if its bounds hold.

use std::marker::PhantomData;

use crate::merge::traits::Merge;

/// A type of this module, or a struct that derives `Merge`.
pub trait HasHistory {}

/// Stands for the type `T`.
#[derive(Debug)]
pub struct Probe<T>(PhantomData<T>);

impl<T> Probe<T> {
    /// Returns the probe for the type of a field.
    pub fn of(_field: *const T) -> Self {
        Self(PhantomData)
    }
}

impl<T: Merge> Probe<T> {
    /// The merge of a state that has no hook.
    pub const MERGE: Option<fn(&mut T, T)> = Some(T::merge);
}

impl<T: HasHistory> Probe<T> {
    /// Fails to compile.
    pub fn check_replacement<Never>(&self, _: Never)
    where
        Never: Replaceable<T>,
    {
    }
}

/// The answers for a type that does not merge.
pub trait WithoutMerge<T> {
    /// Such a state is lost in a conflict.
    const MERGE: Option<fn(&mut T, T)> = None;

    /// Compiles.
    fn check_replacement(&self, (): ()) {}
}

impl<T> WithoutMerge<T> for Probe<T> {}

/// Has no implementation.
#[diagnostic::on_unimplemented(
    message = "a new `{T}` would not know what the old one had, so a merge could bring that back",
    label = "change this value through its own methods",
    note = "use `set` for a `Register` or a `Counter`, and `clear` for a `Set`, a `Map` or a `Max`"
)]
pub trait Replaceable<T> {}
