//! The options and flags of sockets.

use std::ffi::{c_int, c_ulong, c_void};
use std::time::Duration;

use libc::socklen_t;

use crate::linux::{POLLER, addresses, error_number, on_socket, refused};
use crate::system::{SocketOption, Unsupported};

#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *const c_void,
    length: socklen_t,
) -> c_int {
    let set = on_socket(fd, |system, socket| {
        let mut words = [0_u32; 2];
        let length = size_of_val(&words).min(length as usize);
        // SAFETY: The copy is no longer than either the value or the array.
        unsafe { words.as_mut_ptr().cast::<u8>().copy_from(value.cast(), length) };
        option_of(level, name, words).map_or(Ok(()), |option| system.set_option(socket, option))?;
        Ok(0)
    });
    set.unwrap_or_else(|| {
        original!(
            c"setsockopt",
            fn(c_int, c_int, c_int, *const c_void, socklen_t) -> c_int,
            fd,
            level,
            name,
            value,
            length
        )
    })
}

fn option_of(level: c_int, name: c_int, [first, second]: [u32; 2]) -> Option<SocketOption> {
    let seconds = Duration::from_secs(first.into());
    Some(match (level, name) {
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE) => SocketOption::KeepAlive(first != 0),
        (libc::SOL_SOCKET, libc::SO_LINGER) => {
            SocketOption::ResetOnClose(first != 0 && second == 0)
        }
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE) => SocketOption::KeepIdle(seconds),
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL) => SocketOption::KeepInterval(seconds),
        (libc::IPPROTO_TCP, libc::TCP_KEEPCNT) => SocketOption::KeepCount(first),
        (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => {
            SocketOption::UserTimeout(Duration::from_millis(first.into()))
        }
        _ => return None,
    })
}

/// Each option but the pending error reads as zero.
#[unsafe(no_mangle)]
unsafe extern "C" fn getsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    place: *mut c_void,
    length: *mut socklen_t,
) -> c_int {
    let found = on_socket(fd, |system, socket| {
        if (level, name) == (libc::SOL_SOCKET, libc::SO_ERROR) {
            let error = system.take_error(socket).map_or(0, error_number);
            // SAFETY: `getsockopt` has the same contract.
            unsafe { addresses::write_value(error, place.cast(), length) };
        } else {
            // SAFETY: The place has room for this many bytes.
            unsafe { place.cast::<u8>().write_bytes(0, *length as usize) };
        }
        Ok(0)
    });
    found.unwrap_or_else(|| {
        original!(
            c"getsockopt",
            fn(c_int, c_int, c_int, *mut c_void, *mut socklen_t) -> c_int,
            fd,
            level,
            name,
            place,
            length
        )
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl(fd: c_int, command: c_int, argument: usize) -> c_int {
    // A debug build checks each descriptor before it closes it, also after the simulation.
    if POLLER <= fd && matches!(command, libc::F_GETFD | libc::F_SETFD) {
        return 0;
    }
    let result = on_socket(fd, |system, socket| match command {
        libc::F_DUPFD_CLOEXEC if fd == POLLER => Ok(POLLER),
        libc::F_DUPFD | libc::F_DUPFD_CLOEXEC => refused(system, Unsupported::Duplicate),
        libc::F_GETFL if system.is_blocking(socket) => Ok(libc::O_RDWR),
        libc::F_GETFL => Ok(libc::O_RDWR | libc::O_NONBLOCK),
        libc::F_SETFL => {
            let is_blocking = argument as c_int & libc::O_NONBLOCK == 0;
            system.set_option(socket, SocketOption::Blocking(is_blocking)).map(|()| 0)
        }
        _ => Err(std::io::ErrorKind::InvalidInput),
    });
    result.unwrap_or_else(|| {
        original!(c"fcntl", fn(c_int, c_int, ...) -> c_int, fd, command, argument)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ioctl(fd: c_int, request: c_ulong, argument: *mut c_void) -> c_int {
    let result = on_socket(fd, |system, socket| {
        if request != libc::FIONBIO as c_ulong {
            return Err(std::io::ErrorKind::InvalidInput);
        }
        // SAFETY: The argument of this request points to an integer.
        let is_blocking = unsafe { *argument.cast::<c_int>() } == 0;
        system.set_option(socket, SocketOption::Blocking(is_blocking)).map(|()| 0)
    });
    result.unwrap_or_else(|| {
        original!(c"ioctl", fn(c_int, c_ulong, ...) -> c_int, fd, request, argument)
    })
}
