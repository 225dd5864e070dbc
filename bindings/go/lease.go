package dqlitepy

// #include <stdlib.h>
// #include <dqlitepy.h>
import "C"

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"os"
	"sync"
	"time"
	"unsafe"
)

// Lease is a named right that one holder in the cluster has at a time (docs/using/leases.md). A lost lease does not come back.
type Lease struct {
	// DB is a pool with the original's URI and setup. Once another holder has begun, its commits fail with ErrLeaseLost, and a
	// transaction that is in that holder's way with ErrTransactionLost.
	DB *sql.DB
	// Number grows with each holder.
	Number uint64

	handle   C.dqlitepy_handle
	anchor   *session // keeps a node on port 0 running until Release
	ctx      context.Context
	cancel   context.CancelFunc
	released sync.Once
}

// HoldLease waits for the lease, also while there is no leader, and renews it until Release. The context limits only that wait,
// and the call may outlast it by 2 s to give a late grant back.
// If the renewals stop, others can take over after length, which should be well above the duration of an election.
func HoldLease(ctx context.Context, db *sql.DB, name string, length time.Duration) (*Lease, error) {
	from, err := connectorOf(db)
	if err != nil {
		return nil, err
	}
	if from.lease != nil {
		return nil, &Error{Code: ErrMisuse, Message: "a connection has one fence, so the new lease's DB would commit after this " +
			"one's lease is lost. What to do: pass the original database"}
	}
	// The library takes whole milliseconds, so it could not name a shorter length.
	if length < time.Millisecond || length.Milliseconds() > math.MaxUint32 {
		const text = "a lease cannot last for %v. What to do: pass a length such as 10*time.Second"
		return nil, &Error{Code: ErrInvalid, Message: fmt.Sprintf(text, length)}
	}
	lease := new(Lease)
	if lease.anchor, err = from.open(); err != nil {
		return nil, err
	}
	if lease.handle, err = openLease(lease.anchor, name, length); err != nil {
		lease.anchor.close()
		return nil, err
	}
	if lease.Number, err = within(ctx, func() (uint64, error) { return acquire(ctx, lease.handle) }); err != nil {
		// An attempt that is under way may succeed, and others would then wait for the whole length.
		_ = lease.giveBack()
		return nil, err
	}
	lease.DB = sql.OpenDB(&connector{
		uri:       from.uri,
		setup:     from.setup,
		shutdowns: from.shutdowns,
		cluster:   from.cluster,
		lease:     lease,
		queues:    newQueues(),
	})
	lease.ctx, lease.cancel = context.WithCancel(context.Background())
	go lease.awaitLoss()
	return lease, nil
}

func openLease(opened *session, name string, length time.Duration) (lease C.dqlitepy_handle, err error) {
	if err := opened.takeCluster(); err != nil {
		return 0, err
	}
	host, _ := os.Hostname() // it is only shown
	holder := C.CString(fmt.Sprintf("%s:%d", host, os.Getpid()))
	defer C.free(unsafe.Pointer(holder))
	err = checkWithText(name, func(name *C.char) C.int {
		return C.dqlitepy_lease_open(opened.handle, name, holder, C.uint32_t(length.Milliseconds()), &lease)
	})
	return lease, err
}

func acquire(ctx context.Context, lease C.dqlitepy_handle) (uint64, error) {
	var number C.uint64_t
	for ctx.Err() == nil {
		if err := check(func() C.int { return C.dqlitepy_lease_acquire(lease, math.MaxUint32, &number) }); err != nil || number != 0 {
			return uint64(number), err
		}
	}
	return 0, ctx.Err()
}

func (l *Lease) awaitLoss() {
	defer l.cancel()
	for rest := l.Remaining(); rest > 0 && l.ctx.Err() == nil; rest = l.Remaining() {
		pause(l.ctx, rest)
	}
}

// Context ends when the lease is lost or released.
func (l *Lease) Context() context.Context { return l.ctx }

// Remaining returns how long no other holder can get the lease, or 0. Check it before each effect outside the database.
func (l *Lease) Remaining() time.Duration {
	var ms C.uint32_t
	C.dqlitepy_lease_remaining(l.handle, &ms)
	return time.Duration(ms) * time.Millisecond
}

// Release closes DB, and lets the next holder begin. After an error, that holder waits until the lease has expired.
// Further calls do nothing.
func (l *Lease) Release() (err error) {
	l.released.Do(func() {
		l.cancel()
		_ = l.DB.Close() // the driver's calls for that cannot fail
		err = l.giveBack()
	})
	return err
}

func (l *Lease) giveBack() error {
	defer l.anchor.close()
	defer C.dqlitepy_lease_close(l.handle)
	return check(func() C.int { return C.dqlitepy_lease_release(l.handle) })
}

func (l *Lease) fence(opened *session) error {
	err := check(func() C.int { return C.dqlitepy_session_set_lease(opened.handle, l.handle) })
	if errors.Is(err, ErrNotFound) || errors.Is(err, ErrMisuse) {
		return &Error{Code: ErrLeaseLost, Message: "the lease was released; nothing has run", cause: err}
	}
	return err
}
