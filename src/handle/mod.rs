//! Maps the handles that callers hold to their objects.
//!
//! A handle consists of a kind, a serial number and an index into the table. Serial numbers are never reused, so a
//! destroyed handle never refers to another object. A look-up holds the lock only while it clones the object's `Arc`.

mod table;

/// The synchronisation types that the `table` module uses. tests/handles_loom.rs replaces them with the `loom` crate's types.
mod sync {
    pub(super) use std::sync::atomic::{AtomicU64, Ordering};

    pub(super) use parking_lot::Mutex;
}

use std::sync::Arc;

use crate::client::Client;
use crate::db::{Lease, PreparedStatement, ResultRows, SharedSession, Watcher};
use crate::error::{Error, Kind, Result};
use crate::extension::Pager;
use crate::fork::PerProcess;
use crate::memory;
use crate::node::Node;
use crate::queue::Queue;
use table::{KIND_SHIFT, Table};

/// A type that a handle can refer to.
pub(crate) trait Object: Sized {
    const KIND: u64;
    const NAME: &'static str;
    fn wrap(self: Arc<Self>) -> Slot;
    fn unwrap(slot: Slot) -> Option<Arc<Self>>;
}

/// Implements `Object` for each listed type. `$kind` is the number that identifies the type within a handle, and `$name` is the
/// type's name in error messages.
macro_rules! objects {
    ($($kind:literal $object:ident $name:literal;)*) => {
        #[derive(Clone)]
        pub(crate) enum Slot {
            $($object(Arc<$object>),)*
        }

        const KINDS: &[u64] = &[$($kind),*];

        $(impl Object for $object {
            const KIND: u64 = $kind;
            const NAME: &'static str = $name;

            fn wrap(self: Arc<Self>) -> Slot {
                Slot::$object(self)
            }

            fn unwrap(slot: Slot) -> Option<Arc<Self>> {
                match slot {
                    Slot::$object(object) => Some(object),
                    _ => None,
                }
            }
        })*
    };
}

objects! {
    0 Lease "lease";
    // Watchers share the kind of leases, because a further bit for the kind would halve the serial numbers.
    0 Watcher "watcher";
    1 Node "node";
    2 Client "client";
    3 SharedSession "session";
    4 PreparedStatement "statement";
    5 ResultRows "result";
    6 Queue "queue";
    7 Pager "pager";
}

impl Slot {
    /// Returns the session if the object is a session, one of its statements, or rows of it.
    pub(crate) fn session(&self) -> Option<&SharedSession> {
        match self {
            Self::SharedSession(session) => Some(session),
            Self::PreparedStatement(statement) => Some(statement.session()),
            Self::ResultRows(rows) => Some(rows.session()),
            Self::Lease(_) | Self::Watcher(_) | Self::Node(_) | Self::Client(_) | Self::Queue(_) | Self::Pager(_) => {
                None
            }
        }
    }
}

static TABLE: PerProcess<Table<Slot>> = PerProcess::new();

impl Default for Table<Slot> {
    /// Creates the process's handle table. A forked child continues its parent's serial numbers, so that it can recognize the
    /// parent's handles.
    fn default() -> Self {
        TABLE.newest().map_or_else(Self::new, Self::successor)
    }
}

/// Stores the object and returns a new handle for it.
pub(crate) fn insert<T: Object>(object: T) -> Result<u64> {
    memory::check(TABLE.get().growth(), "handles")?;
    TABLE
        .get()
        .insert(T::KIND, Arc::new(object).wrap())
        .ok_or_else(|| Error::internal("no handle is left: too many objects were created in this process"))
}

/// Returns the object that the handle refers to.
pub(crate) fn get<T: Object>(handle: u64) -> Result<Arc<T>> {
    check_kind::<T>(handle)?;
    TABLE
        .get()
        .get(handle)
        .and_then(T::unwrap)
        .ok_or_else(|| unknown(handle, &[T::KIND], T::NAME))
}

/// Returns the object that the handle refers to, whatever its type.
pub(crate) fn get_any(handle: u64) -> Result<Slot> {
    TABLE.get().get(handle).ok_or_else(|| unknown(handle, KINDS, "object"))
}

/// Returns all objects of type `T` that have a handle.
pub(crate) fn all<T: Object>() -> Vec<Arc<T>> {
    TABLE.get().all().into_iter().filter_map(T::unwrap).collect()
}

/// Invalidates the handle and returns its object.
pub(crate) fn remove<T: Object>(handle: u64) -> Result<Arc<T>> {
    check_kind::<T>(handle)?;
    TABLE
        .get()
        .remove(handle)
        .and_then(T::unwrap)
        .ok_or_else(|| unknown(handle, &[T::KIND], T::NAME))
}

/// Returns true if the handle has the type tag of `T`, even if its object is gone.
pub(crate) fn is_for<T: Object>(handle: u64) -> bool {
    handle >> KIND_SHIFT == T::KIND
}

/// Fails if the handle's type tag belongs to an object type other than `T`.
fn check_kind<T: Object>(handle: u64) -> Result<()> {
    let kind = handle >> KIND_SHIFT;
    // Leases share their kind with watchers and with small numbers. Neither is 0, because a session has had a serial number before.
    let is_other = match kind {
        Lease::KIND => TABLE.get().get(handle).is_some_and(|it| T::unwrap(it).is_none()),
        _ => kind != T::KIND && KINDS.contains(&kind),
    };
    if is_other {
        return Err(Error::invalid(format!(
            "handle {handle} does not stand for a {}",
            T::NAME
        )));
    }
    Ok(())
}

fn unknown(handle: u64, kinds: &[u64], name: &str) -> Error {
    if kinds.contains(&(handle >> KIND_SHIFT)) && TABLE.get().is_from_predecessor(handle) {
        return Error::misuse(format!(
            "this {name} belongs to the process from which this one was forked: open a new connection here, by address"
        ));
    }
    Error::new(
        Kind::NotFound,
        format!("invalid {name} handle {handle}: it was never given out, or it was destroyed"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::parse_csv;

    fn client() -> Client {
        Client::new(parse_csv("127.0.0.1:9001").unwrap())
    }

    #[test]
    fn a_removed_handle_never_comes_back() {
        let first = insert(client()).unwrap();
        remove::<Client>(first).unwrap();
        let second = insert(client()).unwrap();
        assert_ne!(first, second);
        assert_eq!(get::<Client>(first).err().unwrap().kind(), Kind::NotFound);
        assert_eq!(remove::<Client>(first).err().unwrap().kind(), Kind::NotFound);
        assert!(get::<Client>(second).is_ok());
        remove::<Client>(second).unwrap();
    }

    #[test]
    fn a_handle_of_another_kind_is_told_apart_from_nonsense() {
        let handle = insert(client()).unwrap();
        assert_eq!(get::<Node>(handle).err().unwrap().kind(), Kind::Invalid);
        for nonsense in [0, 1, 99, u64::MAX, handle ^ 1 << 22] {
            assert_eq!(
                get::<Client>(nonsense).err().unwrap().kind(),
                Kind::NotFound,
                "{nonsense}"
            );
        }
        remove::<Client>(handle).unwrap();
    }

    #[test]
    fn threads_never_get_the_same_handle() {
        let all: Vec<u64> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8)
                .map(|_| {
                    scope.spawn(|| {
                        (0..200)
                            .map(|round| {
                                let handle = insert(client()).unwrap();
                                if round % 2 == 0 {
                                    remove::<Client>(handle).unwrap();
                                }
                                handle
                            })
                            .collect::<Vec<_>>()
                    })
                })
                .collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        let mut unique = all.clone();
        unique.sort_unstable();
        unique.dedup();
        assert_eq!(unique.len(), all.len());
        assert!(all.iter().all(|handle| *handle != 0 && *handle < 1 << 63));
        for (number, handle) in all.into_iter().enumerate() {
            assert_eq!(remove::<Client>(handle).is_ok(), number % 2 == 1);
        }
    }
}
