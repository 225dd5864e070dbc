//! Holds the library's `PagedSession` as it is, on top of a simulated session.

#[path = "../../../src/db/paged.rs"]
mod paged;
#[path = "session.rs"]
mod session;

pub(crate) use paged::{PagedSession, Wait};
pub(crate) use session::local_reads::{ReadIndex, Reads};

mod backup {
    use crate::client::Connector;
    use crate::error::Result;

    pub(super) fn older_member(_: &Connector, _: std::time::Instant) -> Result<Option<String>> {
        Ok(None)
    }
}

/// The simulator decides which connections have it (`link_settled`).
mod shared_state {
    use crate::client::{Broken, Conn};

    pub(super) fn watch(_: &mut Conn, _: std::time::Instant) -> Result<(), Broken> {
        Ok(())
    }
}

/// Knows only the three statements that `PagedSession` names. failure.rs needs the other kinds to compile.
mod sql {
    pub(super) mod value {
        pub(crate) const TOO_BIG: i32 = 18;
    }

    #[derive(Clone, Copy, PartialEq)]
    pub(crate) enum Kind {
        Read,
        Begin,
        Commit,
        BeginReadOnly,
        Change,
        Insert,
        Other,
        Pragma,
        Release(()),
        Rollback,
        RollbackTo(()),
        Savepoint(()),
    }

    pub(crate) struct Statement<'a> {
        pub(crate) text: &'a str,
        pub(crate) kind: Kind,
    }

    impl Statement<'_> {
        pub(crate) fn as_read(&self) -> Self {
            Self {
                kind: Kind::Read,
                ..*self
            }
        }
    }

    pub(crate) fn statements(text: &str) -> impl Iterator<Item = Statement<'_>> {
        let kind = match text {
            "BEGIN IMMEDIATE" => Kind::Begin,
            "COMMIT" => Kind::Commit,
            _ => Kind::Read,
        };
        std::iter::once(Statement { text, kind })
    }
}
