//! Exports the functions that configure TLS. docs/operating/security.md describes what TLS protects.

use std::ffi::{c_char, c_int};
use std::ptr;
use std::sync::Arc;

use crate::client::{Client, Connector, WakeSlot};
use crate::db::SharedSession;
use crate::error::Result;
use crate::ffi::guard::{guard, with};
use crate::ffi::options::configure;
use crate::ffi::{args, dqlitepy_handle};
use crate::handle;
use crate::limits::{self, Timeout};
use crate::tls::{self, Settings, Tls};

/// Copies the caller's TLS arguments into `Settings`. `pool` and `clients` are optional.
///
/// # Safety
/// The strings are NULL or NUL-terminated.
pub(super) unsafe fn settings(
    certificate: *const c_char,
    key: *const c_char,
    pool: *const c_char,
    clients: *const c_char,
) -> Result<Settings> {
    // SAFETY: the caller's promise.
    let text = |pointer, name| unsafe { args::text(pointer, name) }.map(str::to_owned);
    let optional = |pointer: *const c_char, name| (!pointer.is_null()).then(|| text(pointer, name)).transpose();
    Ok(Settings {
        certificate: text(certificate, "certificate")?,
        key: text(key, "key")?.into(),
        pool: optional(pool, "pool")?,
        clients: optional(clients, "clients")?,
    })
}

/// Sets the default TLS certificate of this process. Clients, sessions and nodes that are created later use it, unless they are
/// given their own.
///
/// Each string is either PEM text or the path of a PEM file. Files are read again when they change.
///
/// @param certificate the certificate, followed by its chain of intermediate certificates. If NULL, the environment variables
///   DQLITEPY_TLS_CERT, DQLITEPY_TLS_KEY and DQLITEPY_TLS_CA apply. If they are not set either, TLS is not used
/// @param key its private key without a passphrase; a file must not be accessible to other users
/// @param pool the certificate pool, which lists the trusted authorities; NULL: those in `certificate`
/// @note Blocks while the files are read.
/// @return DQLITEPY_OK or DQLITEPY_INVALID
///
/// # Safety
/// The strings are NULL or NUL-terminated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_set_tls(
    certificate: *const c_char,
    key: *const c_char,
    pool: *const c_char,
) -> c_int {
    guard(|| {
        if certificate.is_null() {
            return tls::set_for_process(None);
        }
        // SAFETY: the caller's promise.
        let settings = unsafe { settings(certificate, key, pool, ptr::null()) }?;
        tls::set_for_process(Some(settings))
    })
}

/// Sets the certificate of a node. The node uses TLS for clients and for other members, and refuses unencrypted connections.
///
/// Without this call, a node uses `cluster.crt` and `cluster.key` of its data directory. If those files do not exist, it uses the
/// default from dqlitepy_set_tls or the environment. Each other member's certificate must be valid either for the host in that
/// member's address or for the first DNS name in this node's `certificate`.
///
/// @param handle a node that is not running
/// @param certificate as for dqlitepy_set_tls, but not NULL
/// @param key as for dqlitepy_set_tls
/// @param pool as for dqlitepy_set_tls
/// @param clients the certificates to trust for restricted clients; NULL: none. Such clients may read and write databases, but
///   may not change the membership or replicate
/// @note Blocks while the files are read.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
///
/// # Safety
/// The strings are NULL or NUL-terminated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_set_tls(
    handle: dqlitepy_handle,
    certificate: *const c_char,
    key: *const c_char,
    pool: *const c_char,
    clients: *const c_char,
) -> c_int {
    configure(handle, |config| {
        // SAFETY: the caller's promise.
        let settings = unsafe { settings(certificate, key, pool, clients) }?;
        config.tls = Some(Tls::new(&settings)?);
        Ok(())
    })
}

/// Sets whether a node with TLS also allows unencrypted connections. If so, the node accepts them, and opens them to members that
/// do not use TLS. Enable this while a cluster migrates to TLS; docs/operating/security.md lists the steps.
///
/// Prefer dqlitepy_node_set_option with the key "tls_plain".
///
/// @param handle a node that is not running
/// @param accepted 0 (default) refuses unencrypted connections; any other value allows them
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_tls_plain(handle: dqlitepy_handle, accepted: c_int) -> c_int {
    configure(handle, |config| {
        config.accepts_plain = Some(accepted != 0);
        Ok(())
    })
}

/// Creates a client like dqlitepy_client_create, with a certificate of its own.
///
/// @param addresses_csv as for dqlitepy_client_create
/// @param certificate as for dqlitepy_set_tls, but not NULL
/// @param key as for dqlitepy_set_tls
/// @param pool as for dqlitepy_set_tls
/// @param handle_out receives the client, which the caller closes with dqlitepy_client_close; 0 on failure
/// @note Blocks while the files are read.
/// @return DQLITEPY_OK or DQLITEPY_INVALID
///
/// # Safety
/// The strings are NULL or NUL-terminated, `handle_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_create_tls(
    addresses_csv: *const c_char,
    certificate: *const c_char,
    key: *const c_char,
    pool: *const c_char,
    handle_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out(handle_out, "handle_out") }, |out| {
        // SAFETY: the caller's promise.
        let (csv, settings) = unsafe {
            (
                args::text(addresses_csv, "addresses_csv")?,
                settings(certificate, key, pool, ptr::null())?,
            )
        };
        *out = handle::insert(Client::with(Connector::of_list(csv)?).secured(Some(Tls::new(&settings)?)))?;
        Ok(())
    }))
}

/// Opens a session like dqlitepy_session_open_addresses, with a certificate of its own.
///
/// @param addresses_csv as for dqlitepy_session_open_addresses
/// @param db_name as for dqlitepy_session_open
/// @param certificate as for dqlitepy_set_tls, but not NULL
/// @param key as for dqlitepy_set_tls
/// @param pool as for dqlitepy_set_tls
/// @param session_out receives the session, which the caller closes with dqlitepy_session_close; 0 on failure
/// @note Blocks until the leader has answered, 30 s at most (dqlitepy_set_default_timeout).
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT, DQLITEPY_RETRY or DQLITEPY_INTERNAL
///
/// # Safety
/// The strings are NULL or NUL-terminated, `session_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_open_tls(
    addresses_csv: *const c_char,
    db_name: *const c_char,
    certificate: *const c_char,
    key: *const c_char,
    pool: *const c_char,
    session_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out(session_out, "session_out") }, |out| {
        // SAFETY: the caller's promise.
        let (csv, name, settings) = unsafe {
            (
                args::text(addresses_csv, "addresses_csv")?,
                args::text(db_name, "db_name")?,
                settings(certificate, key, pool, ptr::null())?,
            )
        };
        let connector = Connector::of_list(csv)?.secured(Some(Tls::new(&settings)?));
        let (wake, timeout) = (Arc::new(WakeSlot::default()), Timeout::new(&limits::NODE_CALL));
        *out = handle::insert(SharedSession::open(name, Arc::new(connector), wake, timeout)?)?;
        Ok(())
    }))
}
