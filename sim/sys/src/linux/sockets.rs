//! Opens, connects and closes sockets.

use std::ffi::c_int;
use std::net::Shutdown;

use libc::{sockaddr, socklen_t};

use crate::linux::{
    POLLER, addresses, fail, new_descriptor, on_socket, refused, returned, simulated,
    without_blocking,
};
use crate::system::{Descriptor, SocketOption, Unsupported};

#[unsafe(no_mangle)]
unsafe extern "C" fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int {
    let opened = simulated(|system| {
        let is_stream = kind & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) == libc::SOCK_STREAM;
        if !is_stream || !matches!(domain, libc::AF_INET | libc::AF_INET6) {
            return refused(system, Unsupported::Protocol);
        }
        let socket = new_descriptor();
        system.socket(socket, domain == libc::AF_INET6, kind & libc::SOCK_NONBLOCK == 0)?;
        Ok(socket.0)
    });
    opened.map(returned).unwrap_or_else(|| {
        original!(c"socket", fn(c_int, c_int, c_int) -> c_int, domain, kind, protocol)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    let bound = on_socket(fd, |system, socket| {
        // SAFETY: `bind` has the same contract.
        system.bind(socket, unsafe { addresses::read(address, length) }?)?;
        Ok(0)
    });
    bound.unwrap_or_else(|| {
        original!(c"bind", fn(c_int, *const sockaddr, socklen_t) -> c_int, fd, address, length)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn listen(fd: c_int, backlog: c_int) -> c_int {
    on_socket(fd, |system, socket| system.listen(socket).map(|()| 0))
        .unwrap_or_else(|| original!(c"listen", fn(c_int, c_int) -> c_int, fd, backlog))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(
    fd: c_int,
    address: *mut sockaddr,
    length: *mut socklen_t,
    flags: c_int,
) -> c_int {
    let accepted = on_socket(fd, |system, listener| {
        let socket = new_descriptor();
        let peer = without_blocking(system, listener, system.accept(listener, socket))?;
        system.set_option(socket, SocketOption::Blocking(flags & libc::SOCK_NONBLOCK == 0))?;
        // SAFETY: `accept4` has the same contract.
        unsafe { addresses::write(peer, address, length) };
        Ok(socket.0)
    });
    accepted.unwrap_or_else(|| {
        original!(
            c"accept4",
            fn(c_int, *mut sockaddr, *mut socklen_t, c_int) -> c_int,
            fd,
            address,
            length,
            flags
        )
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    let begun = on_socket(fd, |system, socket| {
        if system.is_blocking(socket) {
            return refused(system, Unsupported::BlockingSocket);
        }
        // SAFETY: `connect` has the same contract.
        system.connect(socket, unsafe { addresses::read(address, length) }?)?;
        Ok(fail(libc::EINPROGRESS))
    });
    begun.unwrap_or_else(|| {
        original!(c"connect", fn(c_int, *const sockaddr, socklen_t) -> c_int, fd, address, length)
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(fd: c_int, place: *mut sockaddr, length: *mut socklen_t) -> c_int {
    let found = on_socket(fd, |system, socket| {
        // SAFETY: `getsockname` has the same contract.
        unsafe { addresses::write(system.local_address(socket)?, place, length) };
        Ok(0)
    });
    found.unwrap_or_else(|| {
        original!(
            c"getsockname",
            fn(c_int, *mut sockaddr, *mut socklen_t) -> c_int,
            fd,
            place,
            length
        )
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getpeername(fd: c_int, place: *mut sockaddr, length: *mut socklen_t) -> c_int {
    let found = on_socket(fd, |system, socket| {
        // SAFETY: `getpeername` has the same contract.
        unsafe { addresses::write(system.peer_address(socket)?, place, length) };
        Ok(0)
    });
    found.unwrap_or_else(|| {
        original!(
            c"getpeername",
            fn(c_int, *mut sockaddr, *mut socklen_t) -> c_int,
            fd,
            place,
            length
        )
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn shutdown(fd: c_int, how: c_int) -> c_int {
    let shut = on_socket(fd, |system, socket| {
        let how = match how {
            libc::SHUT_RD => Shutdown::Read,
            libc::SHUT_WR => Shutdown::Write,
            _ => Shutdown::Both,
        };
        system.shutdown(socket, how).map(|()| 0)
    });
    shut.unwrap_or_else(|| original!(c"shutdown", fn(c_int, c_int) -> c_int, fd, how))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn close(fd: c_int) -> c_int {
    if fd < POLLER {
        return original!(c"close", fn(c_int) -> c_int, fd);
    }
    simulated(|system| system.close(Descriptor(fd)));
    0
}
