//! Loads this library into the SQLite inside Xerial's JDBC driver, which exports only its JNI functions.
//!
//! When the JVM loads the driver's native part, JVMTI is asked to report the binding of native methods. The method that opens a
//! connection is then bound to a wrapper, which first loads the extension on a connection to `:memory:`.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};

use crate::link;
use crate::symbols::{Address, Scope, call_entry, function, guarded, own_path};

/// `JavaVM *`, `JNIEnv *` or `jvmtiEnv *`: a pointer to a table of functions. jni.h and jvmti.h fix the positions.
type Interface = *mut *const *const c_void;
type Object = *mut c_void;
/// `NativeDB._open_utf8(byte[] file, int flags)`.
type OpenMethod = unsafe extern "C" fn(Interface, Object, Object, c_int);

/// A JVM may load the driver once for each class loader, each time with its own SQLite.
struct Driver {
    open: AtomicPtr<c_void>,
    is_adapted: AtomicBool,
}

const WRAPPERS: [OpenMethod; 8] = [
    open::<0>, open::<1>, open::<2>, open::<3>, open::<4>, open::<5>, open::<6>, open::<7>,
];
static DRIVERS: [Driver; WRAPPERS.len()] = [const {
    Driver {
        open: AtomicPtr::new(ptr::null_mut()),
        is_adapted: AtomicBool::new(false),
    }
}; WRAPPERS.len()];

/// Does nothing unless `library`, which the JVM has just loaded, is the driver's native part.
pub(crate) fn watch_driver(library: Scope) {
    let Some(open) = library.find(c"Java_org_sqlite_core_NativeDB__1open_1utf8") else {
        return;
    };
    // This handle keeps the library loaded, so that no other one gets its addresses.
    Scope::around(open.as_ptr());
    let slot = DRIVERS.iter().position(|driver| {
        let claimed =
            (driver.open).compare_exchange(ptr::null_mut(), open.as_ptr(), Ordering::AcqRel, Ordering::Acquire);
        claimed.is_ok() || claimed == Err(open.as_ptr())
    });
    static IS_WATCHING: AtomicBool = AtomicBool::new(false);
    // SAFETY: the JVM loads native libraries on a Java thread that may use JNI.
    let watches = slot.is_some() && (IS_WATCHING.load(Ordering::Acquire) || unsafe { watch_bindings() }.is_some());
    IS_WATCHING.fetch_or(watches, Ordering::AcqRel);
    if !watches {
        warn("this JVM has no JVMTI, or has loaded the driver too often");
    }
}

fn warn(reason: &str) {
    link::settings().inspect(|settings| {
        settings.warn(&format!(
            "the SQLite of the JDBC driver cannot be replicated: {reason}. What to do: add --mount"
        ));
    });
}

/// Makes JVMTI call `bind`.
///
/// # Safety
/// The thread may use JNI.
unsafe fn watch_bindings() -> Option<()> {
    const JVMTI_1_0: c_int = 0x3001_0000;
    const CAN_GENERATE_NATIVE_METHOD_BIND_EVENTS: [u32; 4] = [1 << 30, 0, 0, 0];
    const NATIVE_METHOD_BIND: usize = 67;
    const FIRST_EVENT: usize = 50;
    const ENABLE: c_int = 1;
    type CreatedMachines = unsafe extern "C" fn(*mut Interface, c_int, *mut c_int) -> c_int;
    type SetMode = unsafe extern "C" fn(Interface, c_int, c_int, Object, ...) -> c_int;
    let succeeded = |code: c_int| (code == 0).then_some(());
    let name = c"JNI_GetCreatedJavaVMs";
    let created = Scope::GLOBAL
        .find(name)
        .or_else(|| Scope::all().find_map(|scope| scope.find(name)))?;
    let (mut machine, mut count, mut tool): (Interface, c_int, Interface) = (ptr::null_mut(), 0, ptr::null_mut());
    let mut callbacks = [ptr::null::<c_void>(); NATIVE_METHOD_BIND - FIRST_EVENT + 1];
    callbacks[NATIVE_METHOD_BIND - FIRST_EVENT] = bind as *const c_void;
    let (wanted, size) = (CAN_GENERATE_NATIVE_METHOD_BIND_EVENTS, size_of_val(&callbacks) as c_int);
    // SAFETY: GetEnv, AddCapabilities, SetEventCallbacks and SetEventNotificationMode have these positions and types.
    unsafe {
        succeeded(function::<CreatedMachines>(created)(
            &raw mut machine,
            1,
            &raw mut count,
        ))
        .filter(|()| count > 0)?;
        succeeded(call_entry!(
            *machine,
            6,
            fn(Interface, *mut Interface, c_int) -> c_int,
            machine,
            &raw mut tool,
            JVMTI_1_0
        ))?;
        succeeded(call_entry!(
            *tool,
            141,
            fn(Interface, *const u32) -> c_int,
            tool,
            wanted.as_ptr()
        ))?;
        succeeded(call_entry!(
            *tool,
            121,
            fn(Interface, *const *const c_void, c_int) -> c_int,
            tool,
            callbacks.as_ptr(),
            size
        ))?;
        succeeded((*(*tool).add(1).cast::<SetMode>())(
            tool,
            ENABLE,
            NATIVE_METHOD_BIND as c_int,
            ptr::null_mut(),
        ))
    }
}

unsafe extern "C" fn bind(
    _: Interface,
    _: Interface,
    _: Object,
    _: Object,
    address: *mut c_void,
    instead: *mut *const c_void,
) {
    let mut drivers = DRIVERS.iter().zip(WRAPPERS);
    if let Some((_, wrapper)) =
        drivers.find(|(driver, _)| !address.is_null() && driver.open.load(Ordering::Acquire) == address)
    {
        // SAFETY: JVMTI passes a place for another address.
        unsafe { *instead = wrapper as *const c_void };
    }
}

unsafe extern "C" fn open<const SLOT: usize>(jni: Interface, this: Object, file: Object, flags: c_int) {
    let driver = &DRIVERS[SLOT];
    let Some(original) = Address::new(driver.open.load(Ordering::Acquire)) else {
        return;
    };
    // SAFETY: the JVM calls this in place of the original, which has this type.
    unsafe {
        let original = function::<OpenMethod>(original);
        // Threads that race all load the extension, which is harmless.
        if !driver.is_adapted.load(Ordering::Acquire) {
            if guarded(None, || load_extension(jni, this, original)).is_none() {
                warn("it does not load extensions");
            }
            driver.is_adapted.store(true, Ordering::Release);
        }
        original(jni, this, file, flags);
    }
}

/// Opens `:memory:` on the driver's object, loads the extension, and closes the connection again.
///
/// # Safety
/// `jni` is this thread's, and `this` is a `NativeDB` without a connection.
unsafe fn load_extension(jni: Interface, this: Object, open: OpenMethod) -> Option<()> {
    const READ_WRITE_CREATE: c_int = 6;
    let path = own_path()?.into_string().ok()?;
    let sql = format!(
        "SELECT load_extension('{}', 'sqlite3_dqlitepypreload_init')",
        path.replace('\'', "''")
    );
    let has_failed = Cell::new(false);
    // SAFETY: the functions of JNI have these positions and types, and each exception is cleared before the next call.
    unsafe {
        let checked = || {
            let has_exception = call_entry!(*jni, 228, fn(Interface) -> u8, jni) != 0;
            call_entry!(*jni, 17, fn(Interface), jni);
            has_failed.set(has_failed.get() || has_exception);
            (!has_exception).then_some(())
        };
        let bytes = |text: &str| {
            let size = text.len() as c_int;
            let array = call_entry!(*jni, 176, fn(Interface, c_int) -> Object, jni, size);
            checked()?;
            call_entry!(
                *jni,
                208,
                fn(Interface, Object, c_int, c_int, *const u8),
                jni,
                array,
                0,
                size,
                text.as_ptr()
            );
            checked().map(|()| array)
        };
        let class = call_entry!(*jni, 31, fn(Interface, Object) -> Object, jni, this);
        // Calls a method with one argument or none, through GetMethodID and CallIntMethodA or CallVoidMethodA.
        let call = |name: &CStr, signature: &CStr, argument: usize| {
            let (has_result, name, signature) =
                (signature.to_bytes().ends_with(b"I"), name.as_ptr(), signature.as_ptr());
            let id = call_entry!(
                *jni,
                33,
                fn(Interface, Object, *const c_char, *const c_char) -> Object,
                jni,
                class,
                name,
                signature
            );
            checked()?;
            let arguments = &raw const argument;
            if has_result {
                call_entry!(
                    *jni,
                    51,
                    fn(Interface, Object, Object, *const usize) -> c_int,
                    jni,
                    this,
                    id,
                    arguments
                );
            } else {
                call_entry!(
                    *jni,
                    63,
                    fn(Interface, Object, Object, *const usize),
                    jni,
                    this,
                    id,
                    arguments
                );
            }
            checked()
        };
        let sql = bytes(&sql)?;
        open(jni, this, bytes(":memory:")?, READ_WRITE_CREATE);
        checked()?;
        call(c"enable_load_extension", c"(Z)I", 1);
        call(c"_exec_utf8", c"([B)I", sql.addr());
        call(c"_close", c"()V", 0);
    }
    (!has_failed.get()).then_some(())
}
