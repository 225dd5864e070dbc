//! Lists what the SQL of restricted sessions and of readers' certificates may use (docs/using/restrictions.md).
//!
//! PRAGMAs and the node's own functions are refused unless they are listed, so that new ones need a decision. `PRAGMA query_only`
//! stops a reader's writes, but not the many PRAGMAs that take effect during compilation.

use super::authorizer::{Action, is_in};

/// Each restriction includes those before it. The answer to OPEN holds its number. [protocol 5.17]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub(crate) enum Restriction {
    Unrestricted = 0,
    OwnDatabase = 1,
    ReadOnly = 2,
}

const OPEN_OWN_DATABASE: u64 = 4;
const OPEN_READ_ONLY: u64 = 8;

/// PRAGMAs that every client may run with or without an argument. The argument selects what to report or affects only the
/// client's own connection.
const WITH_ARGUMENT: &[&str] = &[
    "automatic_index",
    "case_sensitive_like",
    "defer_foreign_keys",
    "dqlitepy_busy_timeout",
    "dqlitepy_column_info",
    "dqlitepy_counters",
    "dqlitepy_foreign_keys",
    "dqlitepy_no_counters",
    "dqlitepy_nothing",
    "foreign_key_check",
    "foreign_key_list",
    "foreign_keys",
    "full_column_names",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "recursive_triggers",
    "reverse_unordered_selects",
    "short_column_names",
    "table_info",
    "table_list",
    "table_xinfo",
];

/// PRAGMAs that are read-only when they have no argument.
const WITHOUT_ARGUMENT: &[&str] = &[
    "application_id",
    "auto_vacuum",
    "cache_size",
    "collation_list",
    "compile_options",
    "data_version",
    "database_list",
    "encoding",
    "freelist_count",
    "function_list",
    "journal_mode",
    "max_page_count",
    "module_list",
    "page_count",
    "page_size",
    "pragma_list",
    "query_only",
    "schema_version",
    "secure_delete",
    "synchronous",
    "temp_store",
    "threads",
    "trusted_schema",
    "user_version",
    "wal_autocheckpoint",
    "writable_schema",
];

/// PRAGMAs that change only the client's own database or connection, and cannot damage the file's structure.
const FOR_WRITERS: &[&str] = &[
    "analysis_limit",
    "application_id",
    "auto_vacuum",
    "cache_size",
    "cache_spill",
    "cell_size_check",
    "checkpoint_fullfsync",
    "count_changes",
    "default_cache_size",
    "empty_result_callbacks",
    "encoding",
    "fullfsync",
    "ignore_check_constraints",
    "incremental_vacuum",
    "journal_size_limit",
    "legacy_alter_table",
    "max_page_count",
    "mmap_size",
    "optimize",
    "query_only",
    "secure_delete",
    "shrink_memory",
    "temp_store",
    "trusted_schema",
    "user_version",
];

/// The functions that a replay needs. They change nothing, and `dqlitepy_was_ended` takes a random id that only its owner knows.
const FOR_REPLAY: &[&str] = &[
    "dqlitepy_deleted_at",
    "dqlitepy_deletions_since",
    "dqlitepy_leader_age",
    "dqlitepy_was_ended",
];

impl Restriction {
    pub(crate) fn open_flag(self) -> u64 {
        match self {
            Self::Unrestricted => 0,
            Self::OwnDatabase => OPEN_OWN_DATABASE,
            Self::ReadOnly => OPEN_READ_ONLY,
        }
    }

    pub(crate) fn of_open_flags(flags: u64) -> Self {
        [Self::ReadOnly, Self::OwnDatabase]
            .into_iter()
            .find(|restriction| flags & restriction.open_flag() != 0)
            .unwrap_or(Self::Unrestricted)
    }

    /// `argument` is that of a PRAGMA. The rules of `authorizer` apply in addition.
    pub(crate) fn allows(self, action: Action<'_>, argument: &[u8]) -> bool {
        let may_write = self != Self::ReadOnly;
        match action {
            _ if self == Self::Unrestricted => true,
            Action::Pragma { name, has_argument } => match name {
                _ if is_in(name, WITH_ARGUMENT) || (may_write && is_in(name, FOR_WRITERS)) => true,
                _ if !has_argument => is_in(name, WITHOUT_ARGUMENT),
                _ if is_in(name, &["query_only"]) => is_in(argument, &["1", "on", "true", "yes"]),
                // The node itself uses RESET to make a connection read the schema again.
                _ if is_in(name, &["writable_schema"]) => is_in(argument, &["reset", "0", "off", "false", "no"]),
                _ => is_in(name, &["dqlitepy_spare"]),
            },
            Action::Attach { .. } => may_write,
            Action::Function { .. } | Action::Read { .. } => true,
        }
    }

    /// Decides about a function for leases, fences or replay. The authorizer cannot, because SQLite does not ask it about the
    /// functions in default values and checks.
    pub(crate) fn allows_node_function(self, name: &[u8]) -> bool {
        match self {
            Self::Unrestricted => true,
            Self::OwnDatabase => is_in(name, FOR_REPLAY),
            Self::ReadOnly => false,
        }
    }
}
