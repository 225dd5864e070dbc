//! Holds the certificate with which a node, a client or a connection uses TLS (docs/operating/security.md).

use std::ffi::{CString, c_char};
use std::fmt;
use std::ptr::null;

use crate::call::{c_string, check, or_null};
use crate::error::Result;
use crate::ffi;

/// A certificate, its key, and the certificates that it trusts.
#[derive(Clone)]
pub struct Tls {
    certificate: CString,
    key: CString,
    pool: Option<CString>,
}

impl Tls {
    /// Each argument is the path of a PEM file, or PEM text. Without a `pool`, the certificates in `certificate` are trusted.
    ///
    /// The files are read when the value is used, and again when they change.
    pub fn new(certificate: &str, key: &str, pool: Option<&str>) -> Result<Self> {
        Ok(Self {
            certificate: c_string(certificate, "the certificate")?,
            key: c_string(key, "the key")?,
            pool: pool.map(|pool| c_string(pool, "the pool")).transpose()?,
        })
    }

    /// Returns the certificate, the key, and the pool or NULL. They live as long as `self`.
    pub(crate) fn pointers(&self) -> [*const c_char; 3] {
        [
            self.certificate.as_ptr(),
            self.key.as_ptr(),
            or_null(self.pool.as_ref()),
        ]
    }
}

/// Leaves out the key, which may be PEM text. So may the certificate contain it.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

/// Sets the certificate of later nodes, clients and connections that have none of their own. With `None` the environment
/// variables `DQLITEPY_TLS_CERT`, `DQLITEPY_TLS_KEY` and `DQLITEPY_TLS_CA` decide.
pub fn set_default_tls(tls: Option<&Tls>) -> Result<()> {
    let [certificate, key, pool] = tls.map_or([null(); 3], Tls::pointers);
    // SAFETY: the strings live through the call, and may be NULL.
    check(unsafe { ffi::dqlitepy_set_tls(certificate, key, pool) })
}
