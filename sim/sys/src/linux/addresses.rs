//! Converts socket addresses to and from their form in C.

use std::io::ErrorKind;
use std::net::SocketAddr;

use libc::{in_addr, in6_addr, sockaddr, sockaddr_in, sockaddr_in6, socklen_t};

use crate::system::Outcome;

/// # Safety
///
/// `address` must point to `length` readable bytes.
pub(super) unsafe fn read(address: *const sockaddr, length: socklen_t) -> Outcome<SocketAddr> {
    let length = length as usize;
    if length < size_of::<sockaddr_in>() {
        return Err(ErrorKind::InvalidInput);
    }
    // SAFETY: It has enough bytes, and both sorts of address begin with their family.
    let four = unsafe { address.cast::<sockaddr_in>().read_unaligned() };
    let port = u16::from_be(four.sin_port);
    match four.sin_family.into() {
        libc::AF_INET => Ok((four.sin_addr.s_addr.to_ne_bytes(), port).into()),
        libc::AF_INET6 if size_of::<sockaddr_in6>() <= length => {
            // SAFETY: It has enough bytes.
            let six = unsafe { address.cast::<sockaddr_in6>().read_unaligned() };
            Ok((six.sin6_addr.s6_addr, port).into())
        }
        _ => Err(ErrorKind::InvalidInput),
    }
}

/// # Safety
///
/// As for [`write_value`].
pub(super) unsafe fn write(value: SocketAddr, address: *mut sockaddr, length: *mut socklen_t) {
    match value {
        SocketAddr::V4(value) => {
            let four = sockaddr_in {
                sin_family: libc::AF_INET as _,
                sin_port: value.port().to_be(),
                sin_addr: in_addr { s_addr: u32::from_ne_bytes(value.ip().octets()) },
                sin_zero: [0; 8],
            };
            // SAFETY: The caller guarantees this.
            unsafe { write_value(four, address.cast(), length) }
        }
        SocketAddr::V6(value) => {
            let six = sockaddr_in6 {
                sin6_family: libc::AF_INET6 as _,
                sin6_port: value.port().to_be(),
                sin6_flowinfo: 0,
                sin6_addr: in6_addr { s6_addr: value.ip().octets() },
                sin6_scope_id: 0,
            };
            // SAFETY: The caller guarantees this.
            unsafe { write_value(six, address.cast(), length) }
        }
    }
}

/// Writes as much of `value` as fits, and then its full size to `length`.
///
/// # Safety
///
/// Unless `place` is null, `length` must point to the number of bytes that it has room for.
pub(super) unsafe fn write_value<T>(value: T, place: *mut u8, length: *mut socklen_t) {
    if place.is_null() {
        return;
    }
    // SAFETY: The copy is no longer than either the value or the place.
    unsafe {
        place.copy_from((&raw const value).cast(), size_of::<T>().min(*length as usize));
        *length = size_of::<T>() as socklen_t;
    }
}
