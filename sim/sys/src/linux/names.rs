//! Resolves host names, and hides the proxies of the real network.

use std::ffi::{CStr, CString, c_char, c_int};
use std::net::IpAddr;
use std::ptr;

use libc::addrinfo;

use crate::linux::simulated;

#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    host: *const c_char,
    service: *const c_char,
    hints: *const addrinfo,
    list: *mut *mut addrinfo,
) -> c_int {
    // SAFETY: A host is a string of C.
    let name = (!host.is_null()).then(|| unsafe { CStr::from_ptr(host) }.to_string_lossy());
    let name = name.filter(|name| name.parse::<IpAddr>().is_err());
    // The original builds the list from the digits, without asking a name server.
    let digits = match name.and_then(|name| simulated(|system| system.resolve(&name))) {
        Some(Some(address)) => CString::new(address.to_string()).ok(),
        Some(None) => return libc::EAI_NONAME,
        None => None,
    };
    let host = digits.as_deref().map_or(host, CStr::as_ptr);
    original!(
        c"getaddrinfo",
        fn(*const c_char, *const c_char, *const addrinfo, *mut *mut addrinfo) -> c_int,
        host,
        service,
        hints,
        list
    )
}

/// HTTP clients would otherwise send each request to the proxy of the developer's office.
#[unsafe(no_mangle)]
unsafe extern "C" fn getenv(name: *const c_char) -> *mut c_char {
    // SAFETY: A name is a string of C.
    let text = unsafe { CStr::from_ptr(name) }.to_bytes();
    let proxies = [&b"http_proxy"[..], b"https_proxy", b"all_proxy"];
    if simulated(|_| proxies.iter().any(|proxy| proxy.eq_ignore_ascii_case(text))) == Some(true) {
        return ptr::null_mut();
    }
    original!(c"getenv", fn(*const c_char) -> *mut c_char, name)
}
