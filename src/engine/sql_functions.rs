//! Defines the SQL functions of `statements::functions` on a connection, in place of SQLite's own.

use std::ffi::{CStr, c_int};
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr::{self, NonNull};
use std::slice;

use libsqlite3_sys as ffi;

use crate::statements::functions::{self, TrimSet};

/// The maximum number of characters to trim for which `trim` uses a stack buffer instead of allocating. Most calls trim only a
/// space or some punctuation.
const FEW_CHARACTERS: usize = 16;

/// Registers all of `FUNCTIONS` on the connection. Returns SQLite's result code.
///
/// # Safety
/// `conn` is an open connection.
pub(super) unsafe fn define(conn: *mut ffi::sqlite3) -> c_int {
    // Like SQLite's own they may be used in indexes, checks and generated columns, whether the schema is trusted or not.
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC | ffi::SQLITE_INNOCUOUS;
    for function in &FUNCTIONS {
        let (name, count) = (function.name.as_ptr(), function.arguments);
        let data = ptr::from_ref(function).cast_mut().cast();
        // SAFETY: the caller's promise; name and data are static.
        let code =
            unsafe { ffi::sqlite3_create_function_v2(conn, name, count, flags, data, Some(call), None, None, None) };
        if code != ffi::SQLITE_OK {
            return code;
        }
    }
    ffi::SQLITE_OK
}

/// Returns true if `define` has registered a function with this user data.
pub(super) fn is_own(data: *const std::ffi::c_void) -> bool {
    FUNCTIONS.as_ptr_range().contains(&data.cast())
}

struct Function {
    name: &'static CStr,
    arguments: c_int,
    run: for<'a> fn(&'a mut [Value], Context) -> Result<Answer<'a>, Failure>,
}

static FUNCTIONS: [Function; 6] = [
    Function {
        name: c"trim",
        arguments: 2,
        run: |values, _| trim(values, |set, text| set.trim_end(set.trim_start(text))),
    },
    Function {
        name: c"ltrim",
        arguments: 2,
        run: |values, _| trim(values, |set, text| set.trim_start(text)),
    },
    Function {
        name: c"rtrim",
        arguments: 2,
        run: |values, _| trim(values, |set, text| set.trim_end(text)),
    },
    Function {
        name: c"instr",
        arguments: 2,
        run: instr,
    },
    Function {
        name: c"replace",
        arguments: 3,
        run: replace,
    },
    Function {
        name: c"unhex",
        arguments: 2,
        run: unhex,
    },
];

enum Answer<'a> {
    /// An SQL NULL result. Also used when a conversion runs out of memory, because SQLite then fails the statement itself.
    Null,
    Number(usize),
    Text(&'a [u8]),
    /// A newly allocated text and its length in bytes.
    NewText(Buffer<u8>, usize),
    /// A newly allocated blob and its length in bytes.
    NewBlob(Buffer<u8>, usize),
}

enum Failure {
    NoMemory,
    TooBig,
    Bug,
}

/// SQLite's callback for all of `FUNCTIONS`. Runs the function named by the user data, and passes its result or error to SQLite.
///
/// # Safety
/// SQLite calls it as `define` has registered it.
unsafe extern "C" fn call(context: *mut ffi::sqlite3_context, count: c_int, values: *mut *mut ffi::sqlite3_value) {
    // SAFETY: the data is an element of FUNCTIONS. SQLite passes `count` values that are not NULL, for this call alone.
    let (function, values) = unsafe {
        (
            &*ffi::sqlite3_user_data(context).cast::<Function>(),
            slice::from_raw_parts_mut(values.cast::<Value>(), count.unsigned_abs() as usize),
        )
    };
    let run = AssertUnwindSafe((function.run, values));
    let answer = catch_unwind(move || {
        let (run, values) = { run }.0;
        run(values, Context(context))
    });
    let free = Some(ffi::sqlite3_free as unsafe extern "C" fn(_));
    // SAFETY: the context is valid during the call. SQLite copies a transient text, and frees a buffer. No length exceeds SQLite's
    // limit for values, so each fits an int.
    unsafe {
        match answer.unwrap_or(Err(Failure::Bug)) {
            Ok(Answer::Null) => {}
            Ok(Answer::Number(number)) => ffi::sqlite3_result_int(context, number as c_int),
            Ok(Answer::Text(text)) => {
                ffi::sqlite3_result_text(
                    context,
                    text.as_ptr().cast(),
                    text.len() as c_int,
                    ffi::SQLITE_TRANSIENT(),
                );
            }
            Ok(Answer::NewText(text, length)) => {
                ffi::sqlite3_result_text(context, text.into_raw().cast(), length as c_int, free);
            }
            Ok(Answer::NewBlob(blob, length)) => {
                ffi::sqlite3_result_blob(context, blob.into_raw().cast(), length as c_int, free);
            }
            Err(Failure::NoMemory) => ffi::sqlite3_result_error_nomem(context),
            Err(Failure::TooBig) => ffi::sqlite3_result_error_toobig(context),
            Err(Failure::Bug) => {
                ffi::sqlite3_result_error(context, c"a bug in libdqlitepy; please report it".as_ptr(), -1);
            }
        }
    }
}

fn trim(values: &mut [Value], cut: for<'t> fn(&TrimSet<'_>, &'t [u8]) -> &'t [u8]) -> Result<Answer<'_>, Failure> {
    let [text, set] = values else { return Err(Failure::Bug) };
    let (Some(text), Some(set)) = (text.text(), set.text().map(functions::until_nul)) else {
        return Ok(Answer::Null);
    };
    let count = functions::characters(set).count();
    Ok(Answer::Text(match [set; FEW_CHARACTERS].get_mut(..count) {
        Some(room) => cut(&TrimSet::new(set, room), text),
        None => cut(&TrimSet::new(set, &mut Buffer::new(count, set)?), text),
    }))
}

fn instr(values: &mut [Value], _: Context) -> Result<Answer<'_>, Failure> {
    let [haystack, needle] = values else {
        return Err(Failure::Bug);
    };
    let in_text =
        |haystack: &mut Value, needle: &mut Value| Some(functions::instr_in_text(haystack.text()?, needle.text()?));
    let found = match (haystack.kind(), needle.kind()) {
        (ffi::SQLITE_NULL, _) | (_, ffi::SQLITE_NULL) => return Ok(Answer::Null),
        _ if needle.size() == 0 => Some(1),
        (ffi::SQLITE_BLOB, ffi::SQLITE_BLOB) => {
            let blobs = haystack.blob().zip(needle.blob());
            blobs.map(|(haystack, needle)| functions::instr_in_blob(haystack, needle))
        }
        // Reading a blob as text converts it, and the statement may still need the blob.
        (ffi::SQLITE_BLOB, _) | (_, ffi::SQLITE_BLOB) => in_text(&mut haystack.copy()?.0, &mut needle.copy()?.0),
        _ => in_text(haystack, needle),
    };
    found.map(Answer::Number).ok_or(Failure::NoMemory)
}

fn replace(values: &mut [Value], context: Context) -> Result<Answer<'_>, Failure> {
    let [text, needle, replacement] = values else {
        return Err(Failure::Bug);
    };
    let Some(text) = text.text() else {
        return Ok(Answer::Null);
    };
    let Some(needle) = needle.text() else {
        return Ok(Answer::Null);
    };
    if matches!(needle, [] | [0, ..]) {
        return Ok(Answer::Text(text));
    }
    let Some(replacement) = replacement.text() else {
        return Ok(Answer::Null);
    };
    let pieces = || functions::replace(text, needle, replacement).flatten();
    let length = pieces().fold(0_usize, |sum, piece| sum.saturating_add(piece.len()));
    if length > context.largest_value() {
        return Err(Failure::TooBig);
    }
    // With a NUL at its end.
    let mut result = Buffer::new(length + 1, 0)?;
    pieces().fold(0, |at, piece| {
        result[at..][..piece.len()].copy_from_slice(piece);
        at + piece.len()
    });
    Ok(Answer::NewText(result, length))
}

fn unhex(values: &mut [Value], _: Context) -> Result<Answer<'_>, Failure> {
    let [text, ignored] = values else {
        return Err(Failure::Bug);
    };
    let (Some(text), Some(ignored)) = (text.text(), ignored.text()) else {
        return Ok(Answer::Null);
    };
    let mut room = Buffer::new(functions::characters(ignored).count(), 0)?;
    let mut result = Buffer::new(text.len() / 2, 0)?;
    let length = functions::unhex(text, ignored, &mut room, &mut result);
    Ok(length.map_or(Answer::Null, |length| Answer::NewBlob(result, length)))
}

/// SQLite's context for the SQL function call in progress.
#[derive(Clone, Copy)]
struct Context(*mut ffi::sqlite3_context);

impl Context {
    fn largest_value(self) -> usize {
        // SAFETY: `call` passes the context only to the function that it runs.
        let limit = unsafe { ffi::sqlite3_limit(ffi::sqlite3_context_db_handle(self.0), ffi::SQLITE_LIMIT_LENGTH, -1) };
        limit.unsigned_abs() as usize
    }
}

/// An argument of the SQL function call in progress, or a copy of one. Reading it as text or as a blob takes `&mut self`, because
/// SQLite may convert the value in place and free the bytes that it returned before.
#[repr(transparent)]
struct Value(NonNull<ffi::sqlite3_value>);

impl Value {
    fn kind(&self) -> c_int {
        // SAFETY: the value is valid as long as `self`.
        unsafe { ffi::sqlite3_value_type(self.0.as_ptr()) }
    }

    fn size(&mut self) -> usize {
        // SAFETY: as above.
        unsafe { ffi::sqlite3_value_bytes(self.0.as_ptr()) }.unsigned_abs() as usize
    }

    /// Returns the value as text, or None if it is NULL or memory runs out.
    fn text(&mut self) -> Option<&[u8]> {
        // SAFETY: as above. The size is read after the conversion, so it is that of the text.
        unsafe {
            let text = ffi::sqlite3_value_text(self.0.as_ptr());
            (!text.is_null()).then(|| slice::from_raw_parts(text, self.size()))
        }
    }

    /// Returns the value as a blob, or None if memory runs out.
    fn blob(&mut self) -> Option<&[u8]> {
        // SAFETY: as for `text`.
        unsafe {
            match (ffi::sqlite3_value_blob(self.0.as_ptr()), self.size()) {
                (_, 0) => Some(&[]),
                (blob, size) => (!blob.is_null()).then(|| slice::from_raw_parts(blob.cast(), size)),
            }
        }
    }

    fn copy(&self) -> Result<OwnedValue, Failure> {
        // SAFETY: the value is valid as long as `self`.
        let copy = NonNull::new(unsafe { ffi::sqlite3_value_dup(self.0.as_ptr()) });
        copy.map(|copy| OwnedValue(Self(copy))).ok_or(Failure::NoMemory)
    }
}

struct OwnedValue(Value);

impl Drop for OwnedValue {
    fn drop(&mut self) {
        // SAFETY: sqlite3_value_dup has made the value, and nobody else frees it.
        unsafe { ffi::sqlite3_value_free(self.0.0.as_ptr()) }
    }
}

/// An array from SQLite's allocator. Allocation is fallible, and SQLite can take ownership of the array as a function's result.
struct Buffer<T>(NonNull<[T]>);

impl<T: Copy> Buffer<T> {
    fn new(length: usize, initial: T) -> Result<Self, Failure> {
        const { assert!(align_of::<T>() <= 8) };
        // SQLite returns NULL for a size of 0.
        let size = length.saturating_mul(size_of::<T>()).max(1);
        // SAFETY: the block has room for `length` elements, and SQLite aligns it to 8 bytes.
        unsafe {
            let start = NonNull::new(ffi::sqlite3_malloc64(size as u64).cast::<T>()).ok_or(Failure::NoMemory)?;
            (0..length).for_each(|at| start.add(at).write(initial));
            Ok(Self(NonNull::slice_from_raw_parts(start, length)))
        }
    }

    /// Releases ownership of the block. The caller must free it with sqlite3_free.
    fn into_raw(self) -> *mut T {
        ManuallyDrop::new(self).0.as_ptr().cast()
    }
}

impl<T> Deref for Buffer<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        // SAFETY: `new` has written all elements, and `self` owns them.
        unsafe { self.0.as_ref() }
    }
}

impl<T> DerefMut for Buffer<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        // SAFETY: as above.
        unsafe { self.0.as_mut() }
    }
}

impl<T> Drop for Buffer<T> {
    fn drop(&mut self) {
        // SAFETY: sqlite3_malloc64 has made the block, and nobody else frees it.
        unsafe { ffi::sqlite3_free(self.0.as_ptr().cast()) }
    }
}
