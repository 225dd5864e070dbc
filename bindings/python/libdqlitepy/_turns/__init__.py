"""Decides whose turn it is on a connection that threads or tasks share. Nothing here waits or runs SQL.

Running code has a *scope*: a `Block` of `with db:`, a `Level` of `db.transaction()`, or neither. `membership` finds that scope,
`ownership` records which scope or caller has the open transaction, `rules` decides about each call,
and `line` keeps the calls that wait.
"""

from time import monotonic as monotonic
