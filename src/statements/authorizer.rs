//! Refuses statements that do more than SQLite says, while SQLite compiles them.
//!
//! PRAGMA optimize runs ANALYZE if that seems useful, but SQLite calls it read-only. The engine runs it beside another
//! connection's transaction, and lets another connection apply its changes, which waits for the write lock of the first one for
//! ever. So it is treated as a write. The table pragma_optimize and FTS3's function of that name do the same inside a SELECT,
//! where they are refused; FTS3 has a statement for it as well.
//!
//! Also refused are PRAGMAs that change SQLite for the whole process: with a limit for the heap one client could take the memory
//! from all nodes. And so is ATTACH with an expression as file name. The engine checks only names in quotes, so an expression
//! could open any file of the host, or a database of the node without its log.

use super::text;

const PROCESS_WIDE: [&str; 3] = ["hard_heap_limit", "soft_heap_limit", "temp_store_directory"];
const OF_THE_CONNECTION: [&str; 3] = ["last_insert_rowid", "changes", "total_changes"];

/// A part of a statement that SQLite asks about.
#[derive(Clone, Copy)]
pub(crate) enum Action<'a> {
    Pragma { name: &'a [u8], has_argument: bool },
    Function { name: &'a [u8] },
    Read { table: &'a [u8] },
    Attach { is_literal: bool },
}

/// The values are those of `enum glue_verdict`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub(crate) enum Verdict {
    Allowed,
    Refused,
    /// A client waits for the end of its statement. So while one runs, only SQLite itself compiles another.
    RefusedWithinStatement,
    /// While a handle's connection is busy, its reads run on a spare connection. The client keeps statements away from it that
    /// depend on the connection, but cannot see those inside a view.
    RefusedOnSpare,
    /// The client marks its spare connection.
    MarksSpare,
    /// The client sends this in place of PRAGMA busy_timeout.
    SetsBusyLimit,
}

pub(crate) fn judge(action: Action<'_>) -> Verdict {
    match action {
        Action::Pragma { name, has_argument } => match name {
            _ if is_in(name, &["optimize"]) => Verdict::RefusedWithinStatement,
            _ if is_in(name, &["dqlitepy_spare"]) => Verdict::MarksSpare,
            _ if has_argument && is_in(name, &PROCESS_WIDE) => Verdict::Refused,
            _ if has_argument && is_in(name, &["dqlitepy_busy_timeout"]) => Verdict::SetsBusyLimit,
            _ => Verdict::Allowed,
        },
        Action::Function { name } if is_in(name, &["optimize"]) => Verdict::Refused,
        Action::Function { name } | Action::Read { table: name }
            if is_in(name, &OF_THE_CONNECTION) || text::has_prefix(name, "pragma_") =>
        {
            Verdict::RefusedOnSpare
        }
        Action::Attach { is_literal: false } => Verdict::Refused,
        _ => Verdict::Allowed,
    }
}

/// Whether a statement may write although SQLite calls it read-only.
pub(crate) fn writes_unannounced(sql: &[u8]) -> bool {
    text::is_pragma(sql, b"optimize")
}

fn is_in(name: &[u8], names: &[&str]) -> bool {
    names.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}
