"""What a caller is told if its turn is refused, or its transaction has ended without it."""

BLOCK_LOST = (
    "a failed statement, a generator or another caller has rolled this block's changes back: leave the block or call "
    "rollback(), and begin again. Run a whole server inside contextlib.closing(db), and not inside `with db:`"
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
ALREADY_OPEN = "{} begins a transaction of its own: commit or roll back the open one first"
NOT_ALONE = "a task of a `with` block cannot commit the changes of others, so the block has failed: let the block commit"

_HAND_OVER = (
    "Commit or roll back in the thread or task that makes the changes, or pass that caller the innermost `tx` of "
    "transaction(). If the connection serves one job at a time, open it with check_same_thread=False"
)
NEEDS_THREAD = (
    "another caller's transaction has the connection, and cannot end while this call waits; nothing was changed. "
    "Use libdqlitepy.aio in tasks, and a separate connection in signal handlers and finalizers. " + _HAND_OVER
)
TIMED_OUT = "the transaction of another thread or task kept the connection busy for {:g} s; nothing was changed. " + _HAND_OVER
DROPPED = (
    "a thread, task or job has ended without commit(), or its block has rolled back, so its changes are lost. If it did "
    "not work for you, call rollback() and repeat your transaction. To correct that caller: " + _HAND_OVER
)
DISCARDED = "the connection has ended with uncommitted changes of another thread or task. " + _HAND_OVER
