//! Converts the arguments of C callers to Rust values. All unsafe access to the callers' memory is here.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::time::Duration;

use crate::db::{Changes, ReadMode, Value, check_size};
use crate::error::{Error, Result};
use crate::ffi::{dqlitepy_value, ret};

/// Borrows a caller's UTF-8 string.
///
/// # Safety
/// `pointer` is NULL or points to a NUL-terminated string that stays unchanged through the call.
pub(super) unsafe fn text<'a>(pointer: *const c_char, name: &str) -> Result<&'a str> {
    if pointer.is_null() {
        return Err(Error::invalid(format!("{name} is NULL")));
    }
    // SAFETY: not NULL, and otherwise the caller's promise.
    let bytes = unsafe { CStr::from_ptr(pointer) };
    bytes
        .to_str()
        .map_err(|error| Error::invalid(format!("{name} is not valid UTF-8 (at byte {})", error.valid_up_to())))
}

/// Converts a C read mode and maximum staleness to a `ReadMode`. Also returns whether DQLITEPY_READ_LOCAL_ONLY is set.
pub(super) fn read_mode(mode: c_int, max_age_ms: c_uint) -> Result<(ReadMode, bool)> {
    let local_only = mode & ret::DQLITEPY_READ_LOCAL_ONLY != 0;
    let where_to = match mode & !ret::DQLITEPY_READ_LOCAL_ONLY {
        ret::DQLITEPY_READ_LEADER if !local_only => ReadMode::Leader,
        ret::DQLITEPY_READ_LINEARIZABLE => ReadMode::Linearizable,
        ret::DQLITEPY_READ_BOUNDED => ReadMode::Bounded(Duration::from_millis(max_age_ms.into())),
        _ => {
            return Err(Error::invalid(format!(
                "read mode {mode} is none: 0 is leader, 1 linearizable, 2 bounded; 256 can be added to the last two"
            )));
        }
    };
    Ok((where_to, local_only))
}

/// Borrows a required output parameter and clears it, so that a failed call leaves no garbage there.
///
/// # Safety
/// `pointer` is NULL or points to a writable place that nobody else uses through the call.
pub(super) unsafe fn out<'a, T: Default>(pointer: *mut T, name: &str) -> Result<&'a mut T> {
    if pointer.is_null() {
        return Err(Error::invalid(format!("{name} is NULL: the result needs a place")));
    }
    // SAFETY: not NULL, and otherwise the caller's promise; what was there before is overwritten without being read.
    unsafe {
        pointer.write(T::default());
        Ok(&mut *pointer)
    }
}

/// Borrows a required output parameter for a string that the caller will own, and sets it to NULL.
///
/// # Safety
/// As for `out`.
pub(super) unsafe fn out_text<'a>(pointer: *mut *mut c_char, name: &str) -> Result<&'a mut *mut c_char> {
    if pointer.is_null() {
        return Err(Error::invalid(format!("{name} is NULL: the result needs a place")));
    }
    // SAFETY: as in `out`.
    unsafe {
        pointer.write(std::ptr::null_mut());
        Ok(&mut *pointer)
    }
}

/// Borrows and clears an output parameter that may be NULL.
///
/// # Safety
/// As for `out`.
pub(super) unsafe fn optional_out<'a, T: Default>(pointer: *mut T) -> Option<&'a mut T> {
    // SAFETY: as in `out`.
    (!pointer.is_null()).then(|| unsafe {
        pointer.write(T::default());
        &mut *pointer
    })
}

/// Borrows a required output parameter for a pointer that the caller will only borrow, and sets it to NULL.
///
/// # Safety
/// As for `out`.
pub(super) unsafe fn out_pointer<'a, T>(pointer: *mut *const T, name: &str) -> Result<&'a mut *const T> {
    if pointer.is_null() {
        return Err(Error::invalid(format!("{name} is NULL: the result needs a place")));
    }
    // SAFETY: as in `out`.
    unsafe {
        pointer.write(std::ptr::null());
        Ok(&mut *pointer)
    }
}

/// Stores `value` in an optional output parameter, if the caller provided one.
pub(super) fn set<T>(place: Option<&mut T>, value: T) {
    if let Some(place) = place {
        *place = value;
    }
}

/// The optional output parameters for a statement's last insert id and affected row count.
pub(super) struct Numbers<'a> {
    last_insert_id: Option<&'a mut i64>,
    rows_affected: Option<&'a mut i64>,
}

impl Numbers<'_> {
    /// Borrows and clears both output parameters. Either may be NULL, and both may be the same pointer.
    ///
    /// # Safety
    /// As for `optional_out`.
    pub(super) unsafe fn new(mut last_insert_id: *mut i64, rows_affected: *mut i64) -> Self {
        if last_insert_id == rows_affected {
            // Who wants neither may have one place for both, which two of ours must not share.
            last_insert_id = std::ptr::null_mut();
        }
        Self {
            // SAFETY: the caller's promise.
            last_insert_id: unsafe { optional_out(last_insert_id) },
            // SAFETY: the caller's promise.
            rows_affected: unsafe { optional_out(rows_affected) },
        }
    }

    pub(super) fn set(self, changes: Changes) {
        set(self.last_insert_id, changes.rowid.unwrap_or(0));
        set(self.rows_affected, changes.rows_affected);
    }
}

/// Borrows a caller's text of `length` bytes, or up to its NUL if `length` is negative. Fails if the text has an embedded NUL.
///
/// # Safety
/// `pointer` is NULL or points to `length` bytes, or to a NUL-terminated string, that stay unchanged through the call.
pub(super) unsafe fn text_of<'a>(pointer: *const c_char, length: i64, name: &str) -> Result<&'a str> {
    let Ok(length) = usize::try_from(length) else {
        // SAFETY: the caller's promise.
        return unsafe { text(pointer, name) };
    };
    // SAFETY: the caller's promise.
    let bytes = unsafe { bytes(pointer.cast(), length as u64, name) }?;
    if let Some(at) = bytes.iter().position(|byte| *byte == 0) {
        return Err(Error::invalid(format!("{name} holds a NUL (byte {at})")));
    }
    std::str::from_utf8(bytes)
        .map_err(|error| Error::invalid(format!("{name} is not valid UTF-8 (at byte {})", error.valid_up_to())))
}

/// Borrows a caller's bytes. The pointer may be NULL only if `size` is 0.
///
/// # Safety
/// `pointer` is NULL or points to `size` bytes that stay unchanged through the call.
pub(super) unsafe fn bytes<'a>(pointer: *const c_void, size: u64, name: &str) -> Result<&'a [u8]> {
    if size == 0 {
        return Ok(&[]);
    }
    let length = isize::try_from(size).map_err(|_| Error::invalid(format!("{name} cannot have {size} bytes")))?;
    if pointer.is_null() {
        return Err(Error::invalid(format!(
            "{name} is NULL and is said to have {size} bytes"
        )));
    }
    // SAFETY: not NULL, and otherwise the caller's promise.
    Ok(unsafe { std::slice::from_raw_parts(pointer.cast(), length.unsigned_abs()) })
}

/// Borrows the bytes of the SQL parameter `index`. A size above SQLite's limit is rejected before any byte is read.
///
/// # Safety
/// As for `bytes`.
pub(super) unsafe fn parameter<'a>(pointer: *const c_void, size: u64, index: c_int) -> Result<&'a [u8]> {
    check_size(size, usize::try_from(index).unwrap_or_default())?;
    // SAFETY: the caller's promise.
    unsafe { bytes(pointer, size, &format!("the value of parameter {index}")) }
}

/// Converts a caller's `dqlitepy_value` for the SQL parameter `index` to a borrowed `Value`.
///
/// # Safety
/// `value.data` meets the requirements of `bytes`, if the type has bytes. A text of the size -1 ends with a NUL.
pub(super) unsafe fn value<'a>(value: &dqlitepy_value, index: c_int) -> Result<Value<'a>> {
    // SAFETY: the caller's promise.
    let bytes = || unsafe { parameter(value.data, value.size, index) };
    let text = || match value.size {
        // SAFETY: not NULL, and otherwise the caller's promise.
        u64::MAX if !value.data.is_null() => Ok(unsafe { CStr::from_ptr(value.data.cast()) }.to_bytes()),
        _ => bytes(),
    };
    Ok(match value.r#type {
        ret::DQLITEPY_NULL => Value::Null,
        ret::DQLITEPY_INTEGER => Value::Integer(value.integer),
        ret::DQLITEPY_FLOAT => Value::Real(value.real),
        ret::DQLITEPY_TEXT => Value::Text(text()?),
        ret::DQLITEPY_BLOB => Value::Blob(bytes()?),
        ret::DQLITEPY_ISO8601 => Value::Iso8601(text()?),
        ret::DQLITEPY_UNIXTIME => Value::UnixTime(value.integer),
        ret::DQLITEPY_BOOLEAN => Value::Boolean(u64::from(value.integer != 0)),
        unknown => {
            return Err(Error::invalid(format!(
                "parameter {index} has the unknown type {unknown}"
            )));
        }
    })
}

/// Borrows a caller's array of `count` items.
///
/// # Safety
/// `pointer` is NULL or points to `count` readable items that stay unchanged through the call.
pub(super) unsafe fn list<'a, T>(pointer: *const T, count: u64, name: &str) -> Result<&'a [T]> {
    if count == 0 {
        return Ok(&[]);
    }
    let count = check_list::<T>(pointer.is_null(), count, name)?;
    // SAFETY: not NULL, not longer than memory can be, and otherwise the caller's promise.
    Ok(unsafe { std::slice::from_raw_parts(pointer, count) })
}

/// Borrows a caller's output array of `count` items.
///
/// # Safety
/// `pointer` is NULL or points to `count` writable places that nobody else uses through the call.
pub(super) unsafe fn places<'a, T>(
    pointer: *mut T,
    count: u64,
    name: &str,
) -> Result<&'a mut [std::mem::MaybeUninit<T>]> {
    if count == 0 {
        return Ok(&mut []);
    }
    let count = check_list::<T>(pointer.is_null(), count, name)?;
    // SAFETY: not NULL, not longer than memory can be, and otherwise the caller's promise; what was there before is never read.
    Ok(unsafe { std::slice::from_raw_parts_mut(pointer.cast(), count) })
}

fn check_list<T>(is_null: bool, count: u64, name: &str) -> Result<usize> {
    if is_null {
        return Err(Error::invalid(format!(
            "{name} is NULL and is said to have {count} entries"
        )));
    }
    usize::try_from(count)
        .ok()
        .filter(|count| {
            count
                .checked_mul(size_of::<T>())
                .is_some_and(|size| isize::try_from(size).is_ok())
        })
        .ok_or_else(|| Error::invalid(format!("{name} cannot have {count} entries")))
}
