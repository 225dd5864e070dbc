//! Answers `PRAGMA dqlitepy_session`, by which the Python package gets a session for Django's leases. It is no public interface.

use crate::error::{Error, Result};
use crate::extension::File;
use crate::ffi::guard::caught;
use crate::ffi::ret;
use crate::ffi::session::dqlitepy_session_close;
use crate::handle;

/// Returns "0 HANDLE", or the code and the message of an error.
///
/// `closer` is the address of the `dqlitepy_session_close` that the caller will use. A handle means something else in another copy
/// of the library, and plain SQL, which could close no session, does not know the address.
pub(super) fn open(file: &Result<File>, closer: Option<&str>) -> String {
    let opened = caught(|| {
        if closer.and_then(|text| text.parse().ok()) != Some((dqlitepy_session_close as *const ()).addr()) {
            return Err(Error::misuse(
                "another copy of the library has opened this database: let the Python package load the extension",
            ));
        }
        let file = file.as_ref().map_err(Error::clone)?;
        handle::insert(file.open_sql_session().map_err(|error| file.explain(error))?)
    });
    match opened {
        Ok(handle) => format!("0 {handle}"),
        Err(error) => format!("{} {error}", ret::code(&error)),
    }
}
