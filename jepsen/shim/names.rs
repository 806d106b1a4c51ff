//! Resolves each name below `localhost` to the loopback address, as RFC 6761 recommends and glibc alone does not.
//!
//! So a proxy under test can have an endpoint such as `orders.localhost`, without a change of `/etc/hosts`.

use std::ffi::{CStr, c_char, c_int, c_void};

use crate::sys;

type GetAddrInfo =
    unsafe extern "C" fn(*const c_char, *const c_char, *const c_void, *mut c_void) -> c_int;

/// # Safety
/// The requirements of the C library's `getaddrinfo` apply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getaddrinfo(
    mut host: *const c_char,
    service: *const c_char,
    hints: *const c_void,
    found: *mut c_void,
) -> c_int {
    // SAFETY: the caller passes a null pointer or a string that ends with a zero.
    let name = (!host.is_null()).then(|| unsafe { CStr::from_ptr(host) });
    if name.is_some_and(|name| name.to_bytes().ends_with(b".localhost")) {
        host = c"127.0.0.1".as_ptr();
    }
    // SAFETY: the C library has this function with this signature, and the caller passes valid arguments.
    unsafe {
        let next = sys::dlsym(sys::RTLD_NEXT, c"getaddrinfo".as_ptr());
        std::mem::transmute::<*mut c_void, GetAddrInfo>(next)(host, service, hints, found)
    }
}
