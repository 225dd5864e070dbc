//! Concludes the standing and the facts that `decide` needs from single observations, without I/O.

use super::{Fact, Standing};

/// What a host can observe about its folder. A record that is missing or unreadable must count against the folder.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FolderSign {
    WasLastActive,
    /// The program's last instance has ended with `run`, and the host has not booted since.
    IsIntact,
    HasBooted,
    /// The folder has at least one file, and its stored files are on the same volumes.
    IsPresent,
    /// The mount has ordered the program's changes, and the cluster was storing them.
    WasStoring,
    /// This host has been active in this folder, for the cluster with the present id.
    WasActiveHere,
}

/// Returns the standing of a folder whose history the cluster continues.
pub(crate) fn standing(sees: impl Fn(FolderSign) -> bool) -> Standing {
    use FolderSign::*;
    match sees(WasLastActive) {
        // Only a folder that is present can continue. One without any of its files was probably emptied by an operator, who
        // expects the files back. A missing or replaced volume is no deletion either.
        true if sees(IsIntact) && sees(IsPresent) => Standing::Continues,
        true if sees(HasBooted) => Standing::Rebooted,
        true => Standing::Stopped,
        // A host that has booted only follows, because a power loss may have kept the bytes of an edit and lost its ctime.
        false if !sees(HasBooted) && sees(WasStoring) && sees(WasActiveHere) => Standing::Replaced,
        false => Standing::Follows,
    }
}

/// What a host can observe about a path. Sizes and modification times are no signs, because `cp` can set both to any value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sign {
    HasEntry,
    Exists,
    MountOrders,
    IsDirectory,
    HasIndexedContent,
    BeginsWithIndexedContent,
    /// The file has the indexed inode, and exactly the ctime that the mount's last edit has given it.
    HasMountsCtime,
    HasSqliteHeader,
    /// The mount has run since the last flush.
    WasMounted,
    /// The file or a directory above it was being changed since the last flush.
    WasBusy,
    /// The attributes of any file were being changed since the last flush.
    AttributesWereBusy,
    BelongsToDatabase,
    /// The file is a database's journal or WAL, and is unchanged since this host has placed it.
    IsStoredCompanion,
    LeadsToNode,
}

pub(crate) fn is<E>(fact: Fact, sees: impl Fn(Sign) -> Result<bool, E>) -> Result<bool, E> {
    use {Fact::*, Sign::*};
    Ok(match fact {
        Indexed => sees(HasEntry)?,
        Ordered => sees(MountOrders)?,
        _ if !sees(Exists)? => false,
        Directory => sees(IsDirectory)?,
        OfDatabase => sees(BelongsToDatabase)?,
        // A journal or WAL that is unchanged since this host placed it is not needed. The host may have placed it before its
        // database arrived, and the database has absorbed it since.
        Needed => sees(LeadsToNode)? || (sees(BelongsToDatabase)? && !sees(IsStoredCompanion)?),
        Unflushed if !sees(HasEntry)? => sees(WasMounted)?,
        _ if !sees(HasEntry)? => false,
        EqualsIndexed => sees(HasIndexedContent)?,
        Grown => sees(BeginsWithIndexedContent)?,
        // A SQLite file is excluded: it is about to be imported, and may have been synced to this disk only.
        LeftByMount => sees(HasMountsCtime)? && !sees(HasSqliteHeader)?,
        Unflushed => sees(WasBusy)? || (sees(AttributesWereBusy)? && sees(HasIndexedContent).unwrap_or(true)),
    })
}
