//! Asks the kernel to deny the real network to code that bypasses the replaced functions.

use std::mem::offset_of;

use libc::{seccomp_data, sock_filter, sock_fprog};

/// Makes the kernel refuse IP sockets to this thread for good, and to what the thread starts.
///
/// Some libraries make their system calls themselves, as `rustix` does, and the C library calls its
/// own functions directly. If the kernel has no seccomp filters, as under some emulators, such code
/// stays unguarded.
pub fn forbid_real_sockets() {
    let load = |offset: usize| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset as _);
    let skip_if = |value, equal, other| sock_filter {
        jt: equal,
        jf: other,
        ..instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, value)
    };
    let low_half = if cfg!(target_endian = "big") { 4 } else { 0 };
    let mut filter = [
        load(offset_of!(seccomp_data, nr)),
        skip_if(libc::SYS_socket as u32, 0, 4),
        load(offset_of!(seccomp_data, args) + low_half),
        skip_if(libc::AF_INET as u32, 1, 0),
        skip_if(libc::AF_INET6 as u32, 0, 1),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EACCES as u32),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW),
    ];
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // Without this flag, older kernels would slow the thread down to protect it from Spectre.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    let mode = libc::c_ulong::from(libc::SECCOMP_SET_MODE_FILTER);
    // SAFETY: The kernel copies the program during the call. Both calls affect only this thread.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize);
        libc::syscall(
            libc::SYS_seccomp,
            mode,
            flags,
            &raw const program,
            0_usize,
            0_usize,
            0_usize,
        );
    }
}

fn instruction(code: u32, operand: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k: operand }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::{TcpListener, UdpSocket};
    use std::os::unix::net::UnixDatagram;
    use std::thread;

    use super::*;

    /// Without a system, the replaced functions make the real system calls.
    #[test]
    fn kernel_refuses_ip_sockets_to_one_thread() {
        let guarded = thread::spawn(|| {
            forbid_real_sockets();
            assert!(UnixDatagram::unbound().is_ok());
            let results = [
                TcpListener::bind("127.0.0.1:0").map(drop),
                TcpListener::bind("[::1]:0").map(drop),
                UdpSocket::bind("127.0.0.1:0").map(drop),
            ];
            results.map(|result| result.map_err(|error| error.kind()))
        });
        assert_eq!(guarded.join().ok(), Some([Err(ErrorKind::PermissionDenied); 3]));
        assert!(TcpListener::bind("127.0.0.1:0").is_ok());
    }
}
