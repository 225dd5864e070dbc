// This file has the calls about the cluster. Each uses a session of its own, so none waits for the pool.

package dqlitepy

// #include <stdlib.h>
// #include <dqlitepy.h>
import "C"

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"time"
	"unsafe"
)

const (
	probePause   = 50 * time.Millisecond
	firstProbeMs = 250
)

// Role says whether a member votes, and whether it holds the data.
type Role int

// The roles have go-dqlite's numbers.
const (
	Voter   Role = C.DQLITEPY_VOTER
	StandBy Role = C.DQLITEPY_STANDBY
	Spare   Role = C.DQLITEPY_SPARE
)

var roleNames = map[Role]string{Voter: "voter", StandBy: "stand-by", Spare: "spare"}

// String returns "voter", "stand-by" or "spare".
func (r Role) String() string {
	if name, isKnown := roleNames[r]; isKnown {
		return name
	}
	return fmt.Sprintf("Role(%d)", int(r))
}

// MarshalText gives JSON the role's name.
func (r Role) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText accepts the three names.
func (r *Role) UnmarshalText(text []byte) error {
	for role, name := range roleNames {
		if name == string(text) {
			*r = role
			return nil
		}
	}
	return &Error{Code: ErrInvalid, Message: fmt.Sprintf("there is no role %q", text)}
}

// Member is a node of the cluster.
type Member struct {
	ID      uint64
	Address string
	Role    Role
}

// Ready waits until this host's node is a member that knows the leader and has caught up. A client, or a program that is attached
// to a service, waits until it can read the database. If the context ends first, the error also gives the latest reason.
func Ready(ctx context.Context, db *sql.DB) error {
	var reason *Error
	for {
		isFirst := reason == nil
		_, err := ask(ctx, db, func(session C.dqlitepy_handle) (struct{}, error) {
			// Only an attempt that has ended has a reason, and a patient one may outlast the context.
			if isFirst {
				C.dqlitepy_session_set_timeout(session, firstProbeMs)
			}
			return struct{}{}, probe(session)
		})
		switch {
		case errors.Is(err, ErrNoLeader), errors.Is(err, ErrStale), errors.Is(err, ErrTimeout), errors.Is(err, ErrRetry):
			errors.As(err, &reason)
			pause(ctx, probePause)
		case err != nil && err == ctx.Err() && reason != nil:
			reason.cause = err
			return reason
		default:
			return err
		}
	}
}

func probe(handle C.dqlitepy_handle) error {
	_, err := textOf(func(out **C.char) C.int { return C.dqlitepy_node_probe(handle, C.DQLITEPY_PROBE_READY, out) })
	if !errors.Is(err, ErrInvalid) {
		return err
	}
	request, err := appendEntry(nil, pingQuery, nil)
	if err == nil {
		_, _, err = (&session{handle: handle}).send(context.Background(), actionExec, request)
	}
	if errors.Is(err, ErrTimeout) {
		// The library's text advises a longer timeout, which Ready's caller cannot give.
		return &Error{Code: ErrTimeout, Message: "the cluster does not answer a read in time, as when it has no majority"}
	}
	return err
}

// Leader returns the leader's address. It fails with ErrNoLeader if it finds none within 10 s.
func Leader(ctx context.Context, db *sql.DB) (string, error) {
	return askClient(ctx, db, func(client C.dqlitepy_handle, out **C.char) C.int { return C.dqlitepy_client_leader(client, out) })
}

// Members asks the leader for the cluster's members.
func Members(ctx context.Context, db *sql.DB) (members []Member, err error) {
	text, err := askClient(ctx, db, func(client C.dqlitepy_handle, out **C.char) C.int { return C.dqlitepy_client_cluster(client, out) })
	// The library gives a role as its number.
	var listed []struct {
		ID      uint64
		Address string
		Role    int
	}
	if err == nil {
		err = json.Unmarshal([]byte(text), &listed)
	}
	for _, it := range listed {
		members = append(members, Member{it.ID, it.Address, Role(it.Role)})
	}
	return members, err
}

// Metrics returns the metrics of this host's node in Prometheus' text format. It needs no majority. It fails with ErrInvalid in a
// client, and in a program that is attached to a service, whose --http has the metrics.
func Metrics(ctx context.Context, db *sql.DB) (string, error) {
	return ask(ctx, db, func(session C.dqlitepy_handle) (string, error) {
		return textOf(func(out **C.char) C.int { return C.dqlitepy_node_metrics(session, C.DQLITEPY_METRICS_PROMETHEUS, out) })
	})
}

// Dump writes one state of the database to a file that any SQLite can open. It replaces an older file only with a complete one.
func Dump(ctx context.Context, db *sql.DB, path string) error {
	_, err := ask(ctx, db, func(session C.dqlitepy_handle) (struct{}, error) {
		return struct{}{}, checkWithText(path, func(path *C.char) C.int { return C.dqlitepy_session_dump(session, path, nil, nil) })
	})
	return err
}

func connectorOf(db *sql.DB) (*connector, error) {
	own, _ := db.Driver().(Driver)
	if own.of == nil {
		const text = "the call needs a database of this driver, not of a %T. What to do: open the URI once more, without a wrapper"
		return nil, &Error{Code: ErrMisuse, Message: fmt.Sprintf(text, db.Driver())}
	}
	// A session for a closed pool would start its node on port 0 again. With an ended context, Ping only checks that the pool is open.
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	if err := db.PingContext(ended); err != nil && !errors.Is(err, context.Canceled) {
		return nil, err
	}
	return own.of, nil
}

// ask runs call with a new session, whose closing ends the call early.
func ask[T any](ctx context.Context, db *sql.DB, call func(C.dqlitepy_handle) (T, error)) (none T, err error) {
	from, err := connectorOf(db)
	if err != nil {
		return none, err
	}
	if err := ctx.Err(); err != nil {
		return none, err
	}
	opened, err := from.open()
	if err != nil {
		return none, err
	}
	defer opened.close()
	if err := opened.takeCluster(); err != nil {
		return none, err
	}
	return within(ctx, func() (T, error) { return call(opened.handle) })
}

func askClient(ctx context.Context, db *sql.DB, call func(client C.dqlitepy_handle, out **C.char) C.int) (string, error) {
	return ask(ctx, db, func(session C.dqlitepy_handle) (string, error) {
		var client C.dqlitepy_handle
		if err := check(func() C.int { return C.dqlitepy_session_client(session, &client) }); err != nil {
			return "", err
		}
		defer C.dqlitepy_client_close(client)
		return within(ctx, func() (string, error) {
			return textOf(func(out **C.char) C.int { return call(client, out) })
		})
	})
}

// within runs call in a goroutine, and returns early if the context ends. Its caller must then end the call.
func within[T any](ctx context.Context, call func() (T, error)) (none T, err error) {
	var value T
	ended := make(chan error, 1)
	go func() {
		var err error
		value, err = call()
		ended <- err
	}()
	select {
	case err := <-ended:
		return value, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// check runs call and converts its code to an error. It locks the goroutine to its thread, because the library's last error is per
// thread.
func check(call func() C.int) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	code := call()
	if code == C.DQLITEPY_OK {
		return nil
	}
	return failure(C.dqlitepy_completion{code: code, sqlite_code: C.dqlitepy_last_sqlite_code(), message: C.dqlitepy_last_error()})
}

func checkWithText(text string, call func(*C.char) C.int) error {
	if strings.ContainsRune(text, 0) {
		return &Error{Code: ErrInvalid, Message: fmt.Sprintf("%q contains a NUL", text)}
	}
	copied := C.CString(text)
	defer C.free(unsafe.Pointer(copied))
	return check(func() C.int { return call(copied) })
}

func textOf(call func(out **C.char) C.int) (string, error) {
	var text *C.char
	err := check(func() C.int { return call(&text) })
	defer C.dqlitepy_free(unsafe.Pointer(text))
	return C.GoString(text), err
}
