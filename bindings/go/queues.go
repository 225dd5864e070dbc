// This file limits how many calls of one connector reach the node at once.
//
// By default database/sql opens a connection for each goroutine. Hundreds of them would starve the write lock's holder, and use
// up the node's sessions.

package dqlitepy

import (
	"context"
	"fmt"
	"time"
)

// Each kind of call has its own queue, so that the write lock's holder can read while all writers wait for it.
type queues struct{ reads, writes, readTransactions, writeTransactions *queue }

func newQueues() queues {
	return queues{
		reads:             newQueue("reads", 64),
		writes:            newQueue("writes", 16),
		readTransactions:  newQueue("read-only transactions", 256),
		writeTransactions: newQueue("writing transactions", 16),
	}
}

// A queue admits its callers in the order of their arrival.
type queue struct {
	name  string
	turns chan struct{}
	// Applies to a context without a deadline.
	longestWait time.Duration
}

func newQueue(name string, turns int) *queue {
	return &queue{name, make(chan struct{}, turns), time.Minute}
}

func (q *queue) enter(ctx context.Context) error {
	select {
	case q.turns <- struct{}{}:
		return nil
	default:
	}
	var expired <-chan time.Time
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		timer := time.NewTimer(q.longestWait)
		defer timer.Stop()
		expired = timer.C
	}
	select {
	case q.turns <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-expired:
		const text = "database is busy: the call has waited for %v behind other %s, of which %d run at once; nothing has run. " +
			"What to do: end those sooner, or give the context a later deadline"
		return &Error{Code: 1000 + Code(ErrBusy), SQLiteCode: ErrBusy, Message: fmt.Sprintf(text, q.longestWait, q.name, cap(q.turns))}
	}
}

func (q *queue) leave() { <-q.turns }
