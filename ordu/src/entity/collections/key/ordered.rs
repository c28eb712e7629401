//! The key types whose stored order is known to be their own order.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZero;
use std::time::Duration;

use ordu_core::{Blob, WallTime};

/// A key that a [`Map`](crate::Map) stores in the order of its `PartialOrd`. Ranges need this.
///
/// A map sorts its keys by their serialized parts. For some types, that differs from their natural
/// order: a decimal serializes as a string, and "100" sorts before "99". A range would then skip
/// entries. So convert such a key into a number, such as cents, milliseconds or `Uuid::as_u128`. If
/// the order does not matter, [`Map::scan`](crate::Map::scan) lists keys of any type.
///
/// For your own types, use [`#[ordu::ordered_key]`](macro@crate::ordered_key), which checks them.
/// An implementation by hand is a promise, like that of `Eq`. A range rolls its turn back if the
/// keys that it reads break that promise.
#[diagnostic::on_unimplemented(
    message = "a map may not store keys of `{Self}` in their order",
    note = "put `#[ordu::ordered_key]` on your own key type, and convert a decimal, a timestamp \
            or a UUID into a number",
    note = "if the order does not matter, use `Map::scan`"
)]
pub trait OrderedKey: PartialOrd {}

macro_rules! ordered {
    ($($type:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl OrderedKey for $type {}
    )*};
}

ordered!((), bool, char, f32, f64, String, Box<str>, Blob);
ordered!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);
ordered!(NonZero<u8>, NonZero<u16>, NonZero<u32>, NonZero<u64>, NonZero<u128>, NonZero<usize>);
ordered!(NonZero<i8>, NonZero<i16>, NonZero<i32>, NonZero<i64>, NonZero<i128>, NonZero<isize>);
ordered!(Duration, WallTime, IpAddr, Ipv4Addr, Ipv6Addr);

impl<T: OrderedKey> OrderedKey for Option<T> {}
impl<T: OrderedKey> OrderedKey for Reverse<T> {}
impl<T: OrderedKey> OrderedKey for Vec<T> {}
impl<T: OrderedKey> OrderedKey for BTreeSet<T> {}
impl<T: ?Sized> OrderedKey for PhantomData<T> {}
impl<T: OrderedKey, const N: usize> OrderedKey for [T; N] {}

macro_rules! tuples {
    ($(($($part:ident),+))*) => {$(
        impl<$($part: OrderedKey),+> OrderedKey for ($($part,)+) {}
    )*};
}

tuples!((A)(A, B)(A, B, C)(A, B, C, D)(A, B, C, D, E)(A, B, C, D, E, F));
