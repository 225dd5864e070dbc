//! Provides fallible allocation for sizes that a caller, a peer or a disk controls. A failure returns an error instead of
//! aborting the process. The submodules keep a node's databases within its memory limit.

mod budget;
mod cgroup;
mod limit;
mod statement;

pub use budget::{Budget, Figures, set_read_caches};
pub use limit::Refusal;
pub use statement::StatementMemory;

use std::ffi::CString;

use crate::error::{Error, Kind, Result};

/// Reserves capacity for `more` items. `what` describes the items in the error message.
pub fn reserve<T>(vec: &mut Vec<T>, more: usize, what: &str) -> Result<()> {
    vec.try_reserve(more).map_err(|_| none_for(more * size_of::<T>(), what))
}

/// Copies bytes, or fails if there is no memory for them.
#[inline]
pub fn copy(bytes: &[u8], what: &str) -> Result<Box<[u8]>> {
    let mut copy = Vec::new();
    let room = copy.try_reserve_exact(bytes.len());
    room.map_err(|_| none_for(bytes.len(), what))?;
    copy.extend_from_slice(bytes);
    Ok(copy.into_boxed_slice())
}

/// Copies a text, or fails if there is no memory for it.
#[inline]
pub fn copy_text(text: &str, what: &str) -> Result<String> {
    let mut copy = String::new();
    let room = copy.try_reserve_exact(text.len());
    room.map_err(|_| none_for(text.len(), what))?;
    copy.push_str(text);
    Ok(copy)
}

/// Copies bytes into a C string. The result is empty if they contain a NUL.
pub fn c_string(bytes: &[u8], what: &str) -> Result<CString> {
    let mut copy = Vec::new();
    let room = copy.try_reserve_exact(bytes.len() + 1);
    room.map_err(|_| none_for(bytes.len() + 1, what))?;
    copy.extend_from_slice(bytes);
    Ok(CString::new(copy).unwrap_or_default())
}

/// Checks that `bytes` can be allocated, before calling code that would abort on failure.
pub fn check(bytes: usize, what: &str) -> Result<()> {
    reserve(&mut Vec::<u8>::new(), bytes, what)
}

/// Collects an iterator, or fails at its first error or when memory runs out.
pub fn collect<T>(items: impl Iterator<Item = Result<T>>, what: &str) -> Result<Vec<T>> {
    let mut all = Vec::new();
    reserve(&mut all, items.size_hint().0, what)?;
    for item in items {
        if all.len() == all.capacity() {
            reserve(&mut all, 1, what)?;
        }
        all.push(item?);
    }
    Ok(all)
}

/// Returns the error for a failed allocation.
pub fn none_for(bytes: usize, what: &str) -> Error {
    Error::new(
        Kind::NoMemory,
        format!(
            "no memory: {bytes} bytes for {what} cannot be had; free some, or raise the process's limit (ulimit -v), and try again"
        ),
    )
}

/// Validates a memory limit that a user has set, in bytes. Returns None for 0, which means "use the cgroup's limit".
pub fn parse_limit(bytes: u64) -> Result<Option<u64>> {
    if (1..limit::LOWEST).contains(&bytes) {
        return Err(Error::invalid(format!(
            "a memory limit of {bytes} bytes is too low; the lowest is {} MiB",
            limit::LOWEST >> 20
        )));
    }
    Ok((bytes != 0).then_some(bytes))
}
