//! Reads and writes.

use std::ffi::{c_int, c_void};
use std::slice;

use libc::{iovec, msghdr};

use crate::linux::{POLLER, on_socket, without_blocking};

#[unsafe(no_mangle)]
unsafe extern "C" fn read(fd: c_int, place: *mut c_void, room: usize) -> isize {
    // SAFETY: `read` has the same contract.
    unsafe { receive_into(fd, &[iovec { iov_base: place, iov_len: room }], 0) }.unwrap_or_else(
        || original!(c"read", fn(c_int, *mut c_void, usize) -> isize, fd, place, room),
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn recv(fd: c_int, place: *mut c_void, room: usize, flags: c_int) -> isize {
    // SAFETY: `recv` has the same contract.
    let received = unsafe { receive_into(fd, &[iovec { iov_base: place, iov_len: room }], flags) };
    received.unwrap_or_else(|| {
        original!(c"recv", fn(c_int, *mut c_void, usize, c_int) -> isize, fd, place, room, flags)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn readv(fd: c_int, parts: *const iovec, count: c_int) -> isize {
    // SAFETY: `readv` has the same contract.
    unsafe { receive_into(fd, items(parts, count.try_into().unwrap_or(0)), 0) }.unwrap_or_else(
        || original!(c"readv", fn(c_int, *const iovec, c_int) -> isize, fd, parts, count),
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, length: usize) -> isize {
    // A simulated poller never sleeps, so its waker has nothing to do.
    if fd == POLLER {
        return length as isize;
    }
    // SAFETY: `write` has the same contract.
    let sent = unsafe { send_from(fd, &[iovec { iov_base: bytes.cast_mut(), iov_len: length }]) };
    sent.unwrap_or_else(|| {
        original!(c"write", fn(c_int, *const c_void, usize) -> isize, fd, bytes, length)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn send(fd: c_int, bytes: *const c_void, length: usize, flags: c_int) -> isize {
    // SAFETY: `send` has the same contract.
    let sent = unsafe { send_from(fd, &[iovec { iov_base: bytes.cast_mut(), iov_len: length }]) };
    sent.unwrap_or_else(|| {
        original!(
            c"send",
            fn(c_int, *const c_void, usize, c_int) -> isize,
            fd,
            bytes,
            length,
            flags
        )
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn writev(fd: c_int, parts: *const iovec, count: c_int) -> isize {
    // SAFETY: `writev` has the same contract.
    unsafe { send_from(fd, items(parts, count.try_into().unwrap_or(0))) }.unwrap_or_else(|| {
        original!(c"writev", fn(c_int, *const iovec, c_int) -> isize, fd, parts, count)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendmsg(fd: c_int, message: *const msghdr, flags: c_int) -> isize {
    // SAFETY: `sendmsg` has the same contract.
    let sent = unsafe { send_from(fd, items((*message).msg_iov, (*message).msg_iovlen as _)) };
    sent.unwrap_or_else(|| {
        original!(c"sendmsg", fn(c_int, *const msghdr, c_int) -> isize, fd, message, flags)
    })
}

/// Returns `None` for a real descriptor.
///
/// # Safety
///
/// Each part must be writable.
unsafe fn receive_into(fd: c_int, parts: &[iovec], flags: c_int) -> Option<isize> {
    on_socket(fd, |system, socket| {
        let room = parts.iter().map(|part| part.iov_len).sum();
        let received = system.receive(socket, room, flags & libc::MSG_PEEK != 0);
        let bytes = without_blocking(system, socket, received)?;
        let mut rest = &bytes[..];
        for part in parts.iter().filter(|part| 0 < part.iov_len) {
            let (piece, later) = rest.split_at(rest.len().min(part.iov_len));
            // SAFETY: The piece is no longer than the part, which may be uninitialized.
            unsafe { part.iov_base.cast::<u8>().copy_from(piece.as_ptr(), piece.len()) };
            rest = later;
        }
        Ok((bytes.len() - rest.len()) as isize)
    })
}

/// Returns `None` for a real descriptor.
///
/// # Safety
///
/// Each part must be readable.
unsafe fn send_from(fd: c_int, parts: &[iovec]) -> Option<isize> {
    on_socket(fd, |system, socket| {
        // SAFETY: The caller guarantees this.
        let bytes = |part: &iovec| unsafe { items(part.iov_base.cast::<u8>(), part.iov_len) };
        let sent = system.send(socket, &Vec::from_iter(parts.iter().map(bytes)));
        Ok(without_blocking(system, socket, sent)? as isize)
    })
}

/// # Safety
///
/// `first` must point to `count` items that outlive the result. It may be null if there are none.
unsafe fn items<'a, T>(first: *const T, count: usize) -> &'a [T] {
    // SAFETY: The caller guarantees this.
    if count == 0 { &[] } else { unsafe { slice::from_raw_parts(first, count) } }
}
