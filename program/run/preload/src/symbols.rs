//! Looks up functions with the dynamic linker.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicPtr, Ordering};

pub(crate) type Address = NonNull<c_void>;

thread_local! {
    static IS_OWN_CALL: Cell<bool> = const { Cell::new(false) };
}

/// Runs this library's own work, for which the replaced file functions only pass their calls on. Returns `fallback` if `body`
/// panics, so that no panic reaches the program.
pub(crate) fn guarded<T>(fallback: T, body: impl FnOnce() -> T) -> T {
    const PTHREAD_CANCEL_DISABLE: c_int = 1;
    unsafe extern "C" {
        fn pthread_setcancelstate(state: c_int, former: *mut c_int) -> c_int;
    }
    let (was_own, mut state) = (IS_OWN_CALL.replace(true), 0);
    // SAFETY: the second argument is a place for the former state. A cancellation in `body` would abort the process.
    unsafe { pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &raw mut state) };
    let result = catch_unwind(AssertUnwindSafe(body)).unwrap_or(fallback);
    // SAFETY: as above.
    unsafe { pthread_setcancelstate(state, &raw mut state) };
    IS_OWN_CALL.set(was_own);
    result
}

pub(crate) fn is_own_call() -> bool {
    IS_OWN_CALL.get()
}

/// Exports each function under all of its names. They may unwind, because that is how the C library cancels a thread.
macro_rules! export {
    ($(fn $($name:ident)|+ ($($parameters:tt)*) -> $result:ty $body:block)*) => {
        $($crate::symbols::export!(@each $($name)+, ($($parameters)*), $result, $body);)*
    };
    (@each $($name:ident)+, $parameters:tt, $result:ty, $body:block) => {$(
        /// Replaces the C library's function of this name.
        ///
        /// # Safety
        /// As for that function.
        #[unsafe(no_mangle)]
        unsafe extern "C-unwind" fn $name $parameters -> $result {
            // SAFETY: the body uses the program's arguments as the C library's function would.
            unsafe { $body }
        }
    )+};
}
pub(crate) use export;

/// Does the same for functions whose body calls the C library's function. That is looked up when this library is loaded,
/// because the first call may come from a signal handler.
macro_rules! replace {
    ($(fn $($name:ident)|+ ($($parameters:tt)*) -> $result:ty = |$original:ident| $body:block)*) => {
        $($crate::symbols::replace!(@each $($name)+, ($($parameters)*), $result, $original, $body);)*
    };
    (@each $($name:ident)+, $parameters:tt, $result:ty, $original:ident, $body:block) => {$(
        $crate::symbols::export!(@each $name, $parameters, $result, {
            use $crate::symbols::{Original, function};
            static ORIGINAL: Original = Original::new(concat!(stringify!($name), "\0"));
            #[used]
            #[unsafe(link_section = ".init_array")]
            static FIND: extern "C" fn() = {
                extern "C" fn find() {
                    ORIGINAL.get();
                }
                find
            };
            // Only functions that return -1 for an error are missing in some versions.
            let Some(address) = ORIGINAL.get() else {
                return $crate::kernel::fail(libc::ENOSYS) as _;
            };
            let $original = function::<unsafe extern "C-unwind" fn $parameters -> $result>(address);
            $body
        });
    )+};
}
pub(crate) use replace;

/// Converts an address to a function pointer.
///
/// # Safety
/// `F` is the type of the function at that address.
pub(crate) unsafe fn function<F: Copy>(address: Address) -> F {
    // SAFETY: the caller's promise.
    unsafe { std::mem::transmute_copy(&address) }
}

/// Calls the function at position `$at` of a C table of function pointers.
macro_rules! call_entry {
    ($table:expr, $at:literal, fn($($type:ty),*) $(-> $result:ty)?, $($argument:expr),*) => {
        (*$table.add($at).cast::<unsafe extern "C" fn($($type),*) $(-> $result)?>())($($argument),*)
    };
}
pub(crate) use call_entry;

/// A function of the C library that this library replaces.
pub(crate) struct Original(&'static CStr, AtomicPtr<c_void>);

impl Original {
    /// The name ends with NUL.
    pub(crate) const fn new(name: &'static str) -> Self {
        let Ok(name) = CStr::from_bytes_with_nul(name.as_bytes()) else {
            panic!("the name has no NUL at its end");
        };
        Self(name, AtomicPtr::new(ptr::null_mut()))
    }

    /// Is safe in a signal handler after the first call.
    pub(crate) fn get(&self) -> Option<Address> {
        let known = Address::new(self.1.load(Ordering::Relaxed));
        known.or_else(|| (Scope::NEXT.find(self.0)).inspect(|found| self.1.store(found.as_ptr(), Ordering::Relaxed)))
    }
}

pub(crate) static DLOPEN: Original = Original::new("dlopen\0");

/// Calls the C library's `dlopen`.
///
/// # Safety
/// As for `dlopen`.
pub(crate) unsafe fn original_dlopen(name: *const c_char, flags: c_int) -> *mut c_void {
    type Dlopen = unsafe extern "C" fn(*const c_char, c_int) -> *mut c_void;
    // SAFETY: this is the type of dlopen; the rest is the caller's promise.
    (DLOPEN.get()).map_or(ptr::null_mut(), |it| unsafe { function::<Dlopen>(it)(name, flags) })
}

/// A handle for `dlsym`. It is never closed.
#[derive(Clone, Copy)]
pub(crate) struct Scope(pub(crate) *mut c_void);

impl Scope {
    /// The global objects after this library.
    pub(crate) const NEXT: Self = Self(libc::RTLD_NEXT);
    pub(crate) const GLOBAL: Self = Self(libc::RTLD_DEFAULT);

    /// Returns a loaded object with its dependencies. The empty name stands for the executable.
    pub(crate) fn loaded(name: &CStr) -> Option<Self> {
        // SAFETY: the name is a string, and nothing is loaded.
        let handle = unsafe { original_dlopen(name.as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD) };
        take_error();
        (!handle.is_null()).then_some(Self(handle))
    }

    /// Returns the object that contains the address.
    pub(crate) fn around(address: *const c_void) -> Option<Self> {
        let found = objects().into_iter().find(|object| object.contains(address.addr()))?;
        Self::loaded(&found.name)
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        objects().into_iter().filter_map(|object| Self::loaded(&object.name))
    }

    /// Finds a function, except those of this library.
    pub(crate) fn find(self, name: &CStr) -> Option<Address> {
        // SAFETY: the handle is valid, and the name is a string.
        let found = Address::new(unsafe { libc::dlsym(self.0, name.as_ptr()) });
        take_error();
        found.filter(|found| !is_own(found.as_ptr()))
    }

    /// Returns the folders in which `dlopen` looks for a bare name when this object calls it.
    pub(crate) fn search_path(self) -> Vec<CString> {
        /// `Dl_serinfo` without its list of `Dl_serpath`, each of which is two words that begin with a name.
        #[repr(C)]
        #[derive(Clone, Copy, Default)]
        struct Head(usize, u32);
        let mut head = Head::default();
        // SAFETY: the handle is valid. The buffer is aligned, and has the size and the head that the first call has reported.
        unsafe {
            if libc::dlinfo(self.0, libc::RTLD_DI_SERINFOSIZE, (&raw mut head).cast()) != 0 {
                return Vec::new();
            }
            let mut buffer = vec![0_usize; head.0.div_ceil(size_of::<usize>()) + 2];
            buffer.as_mut_ptr().cast::<Head>().write(head);
            if libc::dlinfo(self.0, libc::RTLD_DI_SERINFO, buffer.as_mut_ptr().cast()) != 0 {
                return Vec::new();
            }
            let names = buffer.iter().skip(2).step_by(2).take(head.1 as usize);
            names
                .map(|name| CStr::from_ptr(*name as *const c_char).to_owned())
                .collect()
        }
    }
}

/// Returns and clears the dynamic linker's last error, so that the program does not take it for its own.
pub(crate) fn take_error() -> String {
    // SAFETY: the result is NULL or a string that lives until the thread's next call.
    unsafe {
        libc::dlerror()
            .as_ref()
            .map(|text| CStr::from_ptr(text).to_string_lossy().into_owned())
    }
    .unwrap_or_default()
}

/// Returns whether the address is in this library's code.
fn is_own(address: *const c_void) -> bool {
    // The linker defines this for the beginning of the file. The code lies between it and the data.
    unsafe extern "C" {
        static __ehdr_start: u8;
    }
    (address.addr() >= (&raw const __ehdr_start).addr()) && address.addr() < (&raw const DLOPEN).addr()
}

/// Returns this library's path.
pub(crate) fn own_path() -> Option<CString> {
    let found = objects()
        .into_iter()
        .find(|object| object.contains((&raw const DLOPEN).addr()));
    found.map(|object| object.name)
}

struct Object {
    name: CString,
    segments: Vec<std::ops::Range<usize>>,
}

impl Object {
    fn contains(&self, address: usize) -> bool {
        self.segments.iter().any(|segment| segment.contains(&address))
    }
}

fn objects() -> Vec<Object> {
    unsafe extern "C" fn add(info: *mut libc::dl_phdr_info, _: usize, objects: *mut c_void) -> c_int {
        // SAFETY: the dynamic linker passes a valid description, and the vector of `objects`.
        unsafe {
            let info = &*info;
            let headers = std::slice::from_raw_parts(info.dlpi_phdr, info.dlpi_phnum.into());
            let segments = headers.iter().filter(|it| it.p_type == libc::PT_LOAD).map(|it| {
                let start = info.dlpi_addr.wrapping_add(it.p_vaddr) as usize;
                start..start.saturating_add(it.p_memsz as usize)
            });
            (*objects.cast::<Vec<Object>>()).push(Object {
                name: CStr::from_ptr(info.dlpi_name).to_owned(),
                segments: segments.collect(),
            });
        }
        0
    }
    let mut objects: Vec<Object> = Vec::new();
    // SAFETY: `add` expects this vector.
    unsafe { libc::dl_iterate_phdr(Some(add), (&raw mut objects).cast()) };
    objects
}
