//! Chooses between a local and a stored file, without I/O. Content is destroyed only if the cluster has had it, or if it was
//! never promised.

pub(crate) mod evidence;

/// How the folder relates to the stored files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The folder is as the last instance of the program has left it, and so no older than the stored files.
    Continues,
    /// This host was the last active one, but what it lacks was not deleted by the program.
    Stopped,
    /// Like `Stopped`, and a power loss may have damaged files.
    Rebooted,
    /// Another host has taken over from the running program, and the cluster has all that the program has synced.
    Replaced,
    Follows,
    /// The cluster has gone back, so what it once had may now exist only here.
    Restored,
}

/// Why a path's fate is needed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Occasion {
    /// The path differs from the index. It may have changed since the boot, and the former `--files` may have selected it.
    Differs { is_recent: bool, was_selected: bool },
    /// The cluster has an entry for the path.
    Stored(Likeness),
    /// The path's name has to become free. An occupied directory holds something that must stay.
    Vacate { is_occupied: bool },
    /// The first round of this process is about to replace the stored content, which may have moved to another path.
    Publish { has_moved: bool },
}

/// How a local file relates to a stored entry.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Likeness {
    Equal,
    /// Writing in place may be possible: only the later chunks, or all blocks that differ.
    Other {
        can_patch: bool,
        can_repair: bool,
    },
}

/// What may be true of a path. `decide` asks only for the facts that it needs, because some take reading the whole file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fact {
    Indexed,
    /// The mount orders the folder's changes.
    Ordered,
    Directory,
    EqualsIndexed,
    /// The file is longer than its entry, and begins with the entry's content.
    Grown,
    /// The mount has made the last change of the indexed file, and no `close` has promised to keep it.
    LeftByMount,
    /// The program or this host was changing the file, and no flush has followed.
    Unflushed,
    OfDatabase,
    /// A database or the node needs the file.
    Needed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Keep,
    /// The stored entry wins. That destroys nothing by itself: the local file is examined again after the download.
    Fetch,
    Patch,
    Delete,
    SetAside,
    /// The local file wins, and the stored one is set aside.
    RescueStored,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Equal,
    Differs,
    /// The last active host stores its change for all hosts.
    Newer,
    NotReplicated,
    Occupied,
    ClusterHadIt,
    NeverPromised,
    OnlyCopy,
}

pub(crate) type Verdict = (Fate, Reason);

pub(crate) fn decide<E>(
    standing: Standing,
    occasion: Occasion,
    is: impl Fn(Fact) -> Result<bool, E>,
) -> Result<Verdict, E> {
    use {Fact::*, Fate::*, Occasion::*, Standing::*};
    let was_last = matches!(standing, Stopped | Rebooted);
    // Only an empty directory can be deleted.
    let cluster_had_it = || Ok((standing != Restored || is(Directory)?) && is(EqualsIndexed)?);
    let was_never_promised = || Ok(standing == Replaced && is(LeftByMount)?);
    let may_be_damaged = || Ok(standing == Rebooted && is(Unflushed)?);
    Ok(match occasion {
        Differs { .. } if standing == Continues => (Keep, Reason::Newer),
        Differs { is_recent: true, .. } if was_last && !may_be_damaged()? => (Keep, Reason::Newer),
        Differs { .. } if is(Indexed)? => (Fetch, Reason::Differs),
        // Ordered files return to the stored moment, which lacks the later files.
        Differs { .. } if was_last && !is(Ordered)? => (Keep, Reason::Newer),
        Differs { was_selected: true, .. } => (SetAside, Reason::OnlyCopy),
        Differs { .. } => (Keep, Reason::NotReplicated),

        Stored(Likeness::Equal) => (Keep, Reason::Equal),
        Stored(_) if is(OfDatabase)? => (Keep, Reason::NotReplicated),
        Stored(Likeness::Other { can_patch: true, .. }) if cluster_had_it()? => (Patch, Reason::ClusterHadIt),
        Stored(Likeness::Other { can_repair: true, .. }) if was_never_promised()? => (Patch, Reason::NeverPromised),
        Stored(_) => (Fetch, Reason::Differs),

        Vacate { is_occupied: true } => (Keep, Reason::Occupied),
        Vacate { .. } if is(Needed)? => (Keep, Reason::NotReplicated),
        Vacate { .. } if was_never_promised()? => (Delete, Reason::NeverPromised),
        Vacate { .. } if cluster_had_it()? => (Delete, Reason::ClusterHadIt),
        Vacate { .. } => (SetAside, Reason::OnlyCopy),

        // A copy of a large store after each kill would delay the program's start.
        Publish { .. } if standing == Continues && (is(LeftByMount)? || is(Grown)?) => (Keep, Reason::Newer),
        Publish { .. } if is(OfDatabase)? => (Keep, Reason::NotReplicated),
        Publish { has_moved } if has_moved || is(EqualsIndexed).unwrap_or(false) => (Keep, Reason::Equal),
        Publish { .. } => (RescueStored, Reason::OnlyCopy),
    })
}

#[cfg(test)]
mod tests;
