//! Wraps the interpreter's C API.
//!
//! The types here are neither `Send` nor `Sync`, and exist only during `enter`. So their methods run with the GIL, which each
//! unsafe block of this file relies on.

use std::cell::Cell;
use std::collections::TryReserveError;
use std::ffi::CStr;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr::{NonNull, null_mut};
use std::slice;
use std::sync::atomic::{AtomicPtr, Ordering};

use pyo3_ffi as ffi;

/// The error handler with which bytes that are not UTF-8 survive as a `str`.
const ESCAPE: &CStr = c"surrogateescape";

pub(crate) enum Failure {
    /// The interpreter has set an exception.
    Raised,
    Memory,
    Bug(&'static CStr),
}

impl From<TryReserveError> for Failure {
    fn from(_: TryReserveError) -> Self {
        Self::Memory
    }
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// Runs a function of the module, and converts its failure or panic to an exception.
///
/// # Safety
/// The caller holds the GIL, and `arguments` points to `count` objects that outlive the call.
pub(crate) unsafe fn enter<const N: usize>(
    arguments: *mut *mut ffi::PyObject,
    count: ffi::Py_ssize_t,
    function: impl FnOnce(&Gil, [Object<'_>; N]) -> Result<Owned>,
) -> *mut ffi::PyObject {
    let gil = Gil(Cell::new(false), PhantomData);
    gil.suspend_collector();
    let call = AssertUnwindSafe(|| {
        if count.cast_unsigned() != N {
            return Err(Failure::Bug(c"the native module got a wrong number of arguments"));
        }
        // SAFETY: the caller's promise; an `Object` is a pointer.
        function(&gil, unsafe { arguments.cast::<[Object<'_>; N]>().read() })
    });
    match catch_unwind(call).unwrap_or(Err(Failure::Bug(c"the native module has panicked"))) {
        Ok(result) => return result.into_pointer(),
        Err(Failure::Raised) => {}
        // SAFETY: the call needs only the GIL.
        Err(Failure::Memory) => _ = unsafe { ffi::PyErr_NoMemory() },
        // SAFETY: the class is static, and the text ends with a NUL.
        Err(Failure::Bug(text)) => unsafe { ffi::PyErr_SetString(ffi::PyExc_SystemError, text.as_ptr()) },
    }
    null_mut()
}

/// Proves that the thread holds the GIL. The flag tells whether the program wants the cycle collector.
pub(crate) struct Gil(Cell<bool>, PhantomData<*mut ()>);

impl Gil {
    /// Before Python 3.12, any allocation may collect garbage, and so run finalizers that free what the module has borrowed.
    fn suspend_collector(&self) {
        // SAFETY: the call needs only the GIL.
        self.0.set(unsafe { ffi::PyGC_Disable() } != 0);
    }

    fn resume_collector(&self) {
        if self.0.get() {
            // SAFETY: the call needs only the GIL.
            unsafe { ffi::PyGC_Enable() };
        }
    }

    /// Lets other threads run during one call of the library.
    ///
    /// # Safety
    /// `call` uses nothing of this file and does not panic. The caller holds no item of a list that other threads know.
    pub(crate) unsafe fn released<T>(&self, call: impl FnOnce() -> T) -> T {
        self.resume_collector();
        // SAFETY: the caller's promise.
        let thread = unsafe { ffi::PyEval_SaveThread() };
        let result = call();
        // SAFETY: this thread has saved that state. At the interpreter's exit, pyo3-ffi parks a daemon thread here.
        unsafe { ffi::PyEval_RestoreThread(thread) };
        self.suspend_collector();
        result
    }

    pub(crate) fn none(&self) -> Result<Owned> {
        // SAFETY: None is static, and the result is a new reference.
        unsafe { Owned::new(ffi::Py_NewRef(ffi::Py_None())) }
    }

    pub(crate) fn integer(&self, number: impl Into<i64>) -> Result<Owned> {
        // SAFETY: the result is a new reference.
        unsafe { Owned::new(ffi::PyLong_FromLongLong(number.into())) }
    }

    pub(crate) fn float(&self, number: f64) -> Result<Owned> {
        // SAFETY: the result is a new reference.
        unsafe { Owned::new(ffi::PyFloat_FromDouble(number)) }
    }

    pub(crate) fn text(&self, utf8: &[u8]) -> Result<Owned> {
        let (start, size) = (utf8.as_ptr().cast(), utf8.len().cast_signed());
        // SAFETY: the slice is copied, and the result is a new reference.
        unsafe { Owned::new(ffi::PyUnicode_DecodeUTF8(start, size, ESCAPE.as_ptr())) }
    }

    pub(crate) fn bytes(&self, bytes: &[u8]) -> Result<Owned> {
        let (start, size) = (bytes.as_ptr().cast(), bytes.len().cast_signed());
        // SAFETY: the slice is copied, and the result is a new reference.
        unsafe { Owned::new(ffi::PyBytes_FromStringAndSize(start, size)) }
    }

    pub(crate) fn list(&self) -> Result<Owned> {
        // SAFETY: the result is a new reference.
        unsafe { Owned::new(ffi::PyList_New(0)) }
    }

    /// Returns a tuple that the cycle collector ignores, so no item may ever refer to it.
    pub(crate) fn tuple(&self, items: impl ExactSizeIterator<Item = Result<Owned>>) -> Result<Owned> {
        // SAFETY: the result is a new reference. A tuple may be freed with empty places.
        let tuple = unsafe { Owned::new(ffi::PyTuple_New(items.len().cast_signed())) }?;
        for (index, item) in (0..).zip(items) {
            // SAFETY: nobody else has the tuple, which takes the item's reference.
            check(unsafe { ffi::PyTuple_SetItem(tuple.0.as_ptr(), index, item?.into_pointer()) })?;
        }
        // SAFETY: tuples support the collector, and the call accepts one that is not tracked.
        unsafe { ffi::PyObject_GC_UnTrack(tuple.0.as_ptr().cast()) };
        Ok(tuple)
    }
}

impl Drop for Gil {
    fn drop(&mut self) {
        self.resume_collector();
    }
}

fn check(result: i32) -> Result<i32> {
    if result < 0 { Err(Failure::Raised) } else { Ok(result) }
}

/// A reference that the module owns.
pub(crate) struct Owned(NonNull<ffi::PyObject>);

impl Owned {
    /// # Safety
    /// `object` is a new reference, or NULL with an exception.
    unsafe fn new(object: *mut ffi::PyObject) -> Result<Self> {
        NonNull::new(object).map(Self).ok_or(Failure::Raised)
    }

    fn into_pointer(self) -> *mut ffi::PyObject {
        ManuallyDrop::new(self).0.as_ptr()
    }

    pub(crate) fn object(&self) -> Object<'_> {
        Object(self.0.as_ptr(), PhantomData)
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        // SAFETY: this value owns the reference.
        unsafe { ffi::Py_DecRef(self.0.as_ptr()) };
    }
}

/// The content of an object, as far as SQL has a type for it.
pub(crate) enum Content<'a> {
    None,
    Integer(i64),
    Float(f64),
    Text(&'a [u8]),
    /// A `str` with surrogates, which needs `Object::encoded`.
    EscapedText,
    Bytes(&'a [u8]),
    Other,
}

/// A borrowed reference to an object that lives for `'a`.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(crate) struct Object<'a>(*mut ffi::PyObject, PhantomData<&'a ()>);

impl<'a> Object<'a> {
    pub(crate) fn content(self) -> Content<'a> {
        let (object, mut size, mut overflow) = (self.0, 0, 0);
        // SAFETY: each conversion follows the check of its type. Texts and bytes are immutable, and own the returned memory.
        unsafe {
            let flags = ffi::PyType_GetFlags(ffi::Py_TYPE(object));
            if flags & ffi::Py_TPFLAGS_LONG_SUBCLASS != 0 {
                let number = ffi::PyLong_AsLongLongAndOverflow(object, &mut overflow);
                if overflow == 0 {
                    Content::Integer(number)
                } else {
                    Content::Other
                }
            } else if flags & ffi::Py_TPFLAGS_UNICODE_SUBCLASS != 0 {
                let start = ffi::PyUnicode_AsUTF8AndSize(object, &mut size);
                if start.is_null() {
                    ffi::PyErr_Clear();
                    return Content::EscapedText;
                }
                Content::Text(slice::from_raw_parts(start.cast(), size.cast_unsigned()))
            } else if flags & ffi::Py_TPFLAGS_BYTES_SUBCLASS != 0 {
                let (start, size) = (ffi::PyBytes_AsString(object), ffi::PyBytes_Size(object));
                Content::Bytes(slice::from_raw_parts(start.cast(), size.cast_unsigned()))
            } else if object == ffi::Py_None() {
                Content::None
            } else if ffi::PyFloat_Check(object) != 0 {
                Content::Float(ffi::PyFloat_AsDouble(object))
            } else {
                Content::Other
            }
        }
    }

    /// Returns whether the object's class is built in, and is no key of the dictionary `classes`.
    pub(crate) fn has_builtin_class_outside(self, classes: Object<'_>) -> Result<bool> {
        // SAFETY: both objects are alive. PyDict_Size fails for another type, and hashing a static class runs no Python code.
        unsafe {
            let class = ffi::Py_TYPE(self.0);
            match ffi::PyDict_Size(classes.0) {
                ..0 => Err(Failure::Raised),
                _ if ffi::PyType_GetFlags(class) & ffi::Py_TPFLAGS_HEAPTYPE != 0 => Ok(false),
                0 => Ok(true),
                _ => Ok(check(ffi::PyDict_Contains(classes.0, class.cast()))? == 0),
            }
        }
    }

    /// Returns the `bytes` of a `str`.
    pub(crate) fn encoded(self) -> Result<Owned> {
        let (encoding, errors) = (c"utf-8".as_ptr(), ESCAPE.as_ptr());
        // SAFETY: the call checks the type, and returns a new reference.
        unsafe { Owned::new(ffi::PyUnicode_AsEncodedString(self.0, encoding, errors)) }
    }

    pub(crate) fn unsigned(self) -> Result<u64> {
        // The function for `long long` converts byte by byte.
        #[cfg(target_pointer_width = "64")]
        use ffi::PyLong_AsUnsignedLong as convert;
        #[cfg(not(target_pointer_width = "64"))]
        use ffi::PyLong_AsUnsignedLongLong as convert;
        // SAFETY: the call checks the type.
        unsafe {
            match convert(self.0) {
                u64::MAX if !ffi::PyErr_Occurred().is_null() => Err(Failure::Raised),
                number => Ok(number),
            }
        }
    }

    /// Returns the items of a tuple or a list. Returns None for any other class, also for their subclasses.
    pub(crate) fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        // SAFETY: the type is checked. A list keeps its items, because no Python code runs (see `Gil::released`).
        unsafe {
            let (size, item): (_, unsafe extern "C" fn(_, _) -> _) = if ffi::PyTuple_CheckExact(self.0) != 0 {
                (ffi::PyTuple_Size(self.0), ffi::PyTuple_GetItem)
            } else if ffi::PyList_CheckExact(self.0) != 0 {
                (ffi::PyList_Size(self.0), ffi::PyList_GetItem)
            } else {
                return None;
            };
            Some((0..size).map(move |index| Self(item(self.0, index), PhantomData)))
        }
    }

    /// Copies a list into a tuple, and returns a tuple as it is.
    pub(crate) fn to_tuple(self) -> Result<Owned> {
        // SAFETY: the call checks the type, and returns a new reference.
        unsafe { Owned::new(ffi::PySequence_Tuple(self.0)) }
    }

    pub(crate) fn append(self, item: &Owned) -> Result<()> {
        // SAFETY: the call checks the type, and adds a reference of its own.
        check(unsafe { ffi::PyList_Append(self.0, item.0.as_ptr()) }).map(drop)
    }

    /// Reads an integer of ctypes.
    pub(crate) fn value(self) -> Result<u64> {
        // SAFETY: both objects are alive, and the result is a new reference.
        let value = unsafe { Owned::new(ffi::PyObject_GetAttr(self.0, self.name_of_value()?)) }?;
        value.object().unsigned()
    }

    /// Sets an integer of ctypes. An unsigned one takes the same bits.
    pub(crate) fn set_value(self, gil: &Gil, number: i64) -> Result<()> {
        let number = gil.integer(number)?;
        // SAFETY: all three objects are alive. Unlike PyObject_SetAttr, the call does not intern the name.
        check(unsafe { ffi::PyObject_GenericSetAttr(self.0, self.name_of_value()?, number.0.as_ptr()) }).map(drop)
    }

    /// The name is not interned, because a subinterpreter may free its interned strings when it ends.
    fn name_of_value(self) -> Result<*mut ffi::PyObject> {
        static NAME: AtomicPtr<ffi::PyObject> = AtomicPtr::new(null_mut());
        if NAME.load(Ordering::Relaxed).is_null() {
            // SAFETY: the result is a new reference, which is never given up.
            let name = unsafe { Owned::new(ffi::PyUnicode_FromString(c"value".as_ptr())) }?;
            NAME.store(name.into_pointer(), Ordering::Relaxed);
        }
        Ok(NAME.load(Ordering::Relaxed))
    }
}
