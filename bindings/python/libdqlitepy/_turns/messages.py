"""What a caller is told if its turn is refused, or its transaction has ended without it."""

TAKEN_OVER = (
    "a `with` block has taken over the transaction of another thread or task, which had spent {:g} s outside the driver. "
    "That block may be stored in part. Use `with db.transaction() as tx:`, or commit before slow work"
)
BLOCK_LOST = (
    "a failed statement, or another thread or task, has rolled this block's changes back: leave the block or call rollback(), "
    "and begin again. `with db.transaction() as tx:` keeps other threads and tasks out"
)
LEVEL_LOST = "the transaction has ended before its block, by rollback(), close(), a generator or a statement: leave the block"
LATE = (
    "the `with` block to which this call belongs has ended; nothing was changed. Wait for such work inside the block, "
    "and start independent tasks outside it"
)
GENERATOR_CLOSED = (
    "a generator has ended early inside its transaction(), which has rolled back the changes of the loop over it. "
    "Put the block around the loop"
)
LOCK_LOST = (
    "the transaction that an earlier, failed statement had begun was rolled back for another writer, so rows that were read "
    "since then may have changed; this call changed nothing. Begin again, in `with db.transaction() as tx:`"
)
ROWS_LOST = (
    "the transaction that an earlier, failed statement had begun was rolled back for another writer, with any rows that "
    "FAIL had kept; this call changed nothing. Call commit() or rollback() after such a failure"
)
ENDS_ITSELF = "transaction() commits at the end of its block, and rolls back after an exception: do not end it inside"
ALREADY_OPEN = "this call begins a transaction of its own: commit or roll back the open one first"
NEEDS_THREAD = (
    "another transaction() has the connection, and cannot end while this call waits; nothing was changed. "
    "Use libdqlitepy.aio in tasks, and a separate connection in signal handlers and finalizers"
)
TIMED_OUT = (
    "transactions of other threads or tasks kept the connection busy for {:g} s; nothing was changed. Work for a transaction() "
    "must use the `tx` of its innermost block, and changes outside blocks need commit() or rollback()"
)
