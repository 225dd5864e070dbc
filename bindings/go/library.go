// This file has the calls of the C library that run SQL.

package dqlitepy

/*
#cgo pkg-config: --static dqlitepy
#include <stdlib.h>
#include <string.h>
#include <dqlitepy.h>

// The last error belongs to a thread, and a goroutine may change its thread between two calls.
static dqlitepy_completion ended(int code, dqlitepy_handle handle) {
	dqlitepy_completion done = { .code = code, .handle = handle };
	if (code != DQLITEPY_OK) {
		done.sqlite_code = dqlitepy_last_sqlite_code();
		done.message = dqlitepy_last_error();
	}
	return done;
}

static dqlitepy_completion absolute_uri(const char *uri) {
	char *absolute = NULL;
	dqlitepy_completion done = ended(dqlitepy_absolute_uri(uri, &absolute), 0);
	if (done.code == DQLITEPY_OK) done.message = absolute;
	return done;
}

static dqlitepy_completion open_session(const char *uri) {
	dqlitepy_handle session = 0;
	dqlitepy_print_warnings(0);
	int code = dqlitepy_open(uri, &session);
	if (code == DQLITEPY_OK) code = dqlitepy_session_set_column_info(session, 1);
	if (code == DQLITEPY_OK) code = dqlitepy_session_own_test_node(session);
	dqlitepy_completion done = ended(code, session);
	if (code != DQLITEPY_OK && session != 0) dqlitepy_session_close(session);
	return done;
}

typedef struct { dqlitepy_completion done; char *cluster; } reply;

// Fetches the used cluster in the same call of cgo. A session on a node never has one, and would otherwise pay for a second call
// each time.
static reply send_request(dqlitepy_handle session, uint64_t number, int how, const char *request, uint64_t size, _Bool asks) {
	reply it = { 0 };
	it.done.code = dqlitepy_session_request(session, number, how, request, size, &it.done);
	if (asks) dqlitepy_session_used_cluster(session, &it.cluster);
	return it;
}

static dqlitepy_completion next_rows(dqlitepy_handle rows, uint64_t number) {
	dqlitepy_completion done = { 0 };
	done.code = dqlitepy_rows_answer(rows, number, &done);
	return done;
}

static dqlitepy_completion close_rows(dqlitepy_handle rows) { return ended(dqlitepy_rows_close(rows), 0); }

static dqlitepy_completion stop_nodes(void) { return ended(dqlitepy_shutdown(), 0); }

static int in_transaction(dqlitepy_handle session) {
	int inside = 0;
	dqlitepy_session_in_transaction(session, &inside);
	return inside;
}

static int state_flags(dqlitepy_handle session) {
	int flags = 0;
	char *saved = NULL;
	dqlitepy_session_state(session, &flags, &saved);
	dqlitepy_free(saved);
	return flags;
}

static dqlitepy_completion set_used_cluster(dqlitepy_handle session, const char *id) {
	return ended(dqlitepy_session_set_used_cluster(session, id), 0);
}

enum { KIND_OTHER, KIND_SELECT, KIND_PRAGMA, KIND_DROP };

static int kind_of(_GoString_ sql) {
	char *keyword = NULL;
	if (dqlitepy_sql_classify(_GoStringPtr(sql), _GoStringLen(sql), &keyword, NULL) != DQLITEPY_OK) return KIND_OTHER;
	int kind = !strcmp(keyword, "SELECT") || !strcmp(keyword, "VALUES") ? KIND_SELECT
		: !strcmp(keyword, "PRAGMA") ? KIND_PRAGMA
		: !strcmp(keyword, "DROP") ? KIND_DROP : KIND_OTHER;
	dqlitepy_free(keyword);
	return kind;
}

static int may_repeat(dqlitepy_handle session, unsigned attempts, uint64_t elapsed_ms) {
	int repeat = 0;
	dqlitepy_session_may_repeat(session, attempts, elapsed_ms, &repeat);
	return repeat;
}
*/
import "C"

import (
	"context"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"
)

// An action is a request's action with its flags (docs/reference/requests.md).
type action C.int

const (
	actionExec     action = C.DQLITEPY_REQUEST_RUN | C.DQLITEPY_REQUEST_SCRIPT | C.DQLITEPY_REQUEST_NO_ROWS
	actionQuery    action = C.DQLITEPY_REQUEST_RUN | C.DQLITEPY_REQUEST_SCRIPT | C.DQLITEPY_REQUEST_FIRST_ROWS
	actionWhole    action = C.DQLITEPY_REQUEST_WHOLE | C.DQLITEPY_REQUEST_SCRIPT
	actionBegin    action = C.DQLITEPY_REQUEST_BEGIN
	actionReadOnly action = C.DQLITEPY_REQUEST_BEGIN_READ_ONLY
	actionCommit   action = C.DQLITEPY_REQUEST_COMMIT
	actionRollback action = C.DQLITEPY_REQUEST_ROLLBACK
)

const (
	typeInteger  = C.DQLITEPY_INTEGER
	typeFloat    = C.DQLITEPY_FLOAT
	typeText     = C.DQLITEPY_TEXT
	typeBlob     = C.DQLITEPY_BLOB
	typeNull     = C.DQLITEPY_NULL
	typeUnixTime = C.DQLITEPY_UNIXTIME
	typeTimeText = C.DQLITEPY_ISO8601
	typeBoolean  = C.DQLITEPY_BOOLEAN
)

// A kind classifies the first statement of a text.
type kind C.int

const (
	kindSelect kind = C.KIND_SELECT
	kindPragma kind = C.KIND_PRAGMA
	kindDrop   kind = C.KIND_DROP
)

// The library's codes. docs/reference/errors.md says what to do after each.
const (
	ErrNoMemory        Code = C.DQLITEPY_NOMEM
	ErrInvalid         Code = C.DQLITEPY_INVALID
	ErrNotFound        Code = C.DQLITEPY_NOTFOUND
	ErrMisuse          Code = C.DQLITEPY_MISUSE
	ErrNoLeader        Code = C.DQLITEPY_NOLEADER
	ErrShutdown        Code = C.DQLITEPY_SHUTDOWN
	ErrStopped         Code = C.DQLITEPY_STOPPED
	ErrInternal        Code = C.DQLITEPY_INTERNAL
	ErrTimeout         Code = C.DQLITEPY_TIMEOUT
	ErrUnknown         Code = C.DQLITEPY_UNKNOWN // The write may be committed.
	ErrRetry           Code = C.DQLITEPY_RETRY
	ErrTransactionLost Code = C.DQLITEPY_TRANSACTION_LOST
	ErrInterrupted     Code = C.DQLITEPY_INTERRUPTED
	ErrSettingsLost    Code = C.DQLITEPY_SETTINGS_LOST
	ErrStale           Code = C.DQLITEPY_STALE
	ErrLeaseLost       Code = C.DQLITEPY_LEASE_LOST
)

type rowsHandle C.dqlitepy_handle

// A usedCluster has the id of the cluster that a pool's sessions have used, so that a new one follows no other project.
type usedCluster struct{ id atomic.Value }

// A session serves one goroutine at a time.
type session struct {
	handle C.dqlitepy_handle
	// The number of the latest call that can be cancelled.
	number C.uint64_t
	// Whether the session's node has stopped.
	isDead bool
	// Whether the session may have lost state, such as a temporary view, with its connection to the leader.
	hasLostSettings bool
	// Whether the connector's setup has left such state.
	hasTemporarySetup bool
	// The pool's cluster. It is nil once the session stays with that cluster by itself.
	cluster *usedCluster
	// The read that still runs although its context has ended, or nil.
	left *leftRead
}

// A leftRead is a read in a transaction whose caller's context has ended. It runs to its end, because an interruption would end its
// transaction too.
type leftRead struct {
	ended chan C.dqlitepy_completion
	// The rows that it continues, or 0.
	rows rowsHandle
}

// absolute returns a URI that keeps its meaning after os.Chdir.
func absolute(uri string) (string, error) {
	if strings.ContainsRune(uri, 0) {
		return "", &Error{Code: ErrInvalid, Message: "the URI contains a NUL"}
	}
	text := C.CString(uri)
	defer C.free(unsafe.Pointer(text))
	done := C.absolute_uri(text)
	if done.code != C.DQLITEPY_OK {
		return "", failure(done)
	}
	defer C.dqlitepy_free(unsafe.Pointer(done.message))
	return C.GoString(done.message), nil
}

// openSession takes a result of absolute.
func openSession(uri string, cluster *usedCluster) (*session, error) {
	text := C.CString(uri)
	defer C.free(unsafe.Pointer(text))
	done := C.open_session(text)
	if done.code != C.DQLITEPY_OK {
		return nil, failure(done)
	}
	return &session{handle: done.handle, cluster: cluster}, nil
}

func stopNodes() error {
	if done := C.stop_nodes(); done.code != C.DQLITEPY_OK {
		return failure(done)
	}
	return nil
}

// send returns the answer, and a handle if more rows follow.
func (s *session) send(ctx context.Context, how action, request []byte) ([]byte, rowsHandle, error) {
	return s.sendOrLeave(ctx, how, request, false)
}

// sendOrLeave is send. With mayLeave, the end of the context makes the request a leftRead, which keeps its buffer.
func (s *session) sendOrLeave(ctx context.Context, how action, request []byte, mayLeave bool) ([]byte, rowsHandle, error) {
	if err := s.awaitLeft(ctx); err != nil {
		return nil, 0, err
	}
	var start *C.char
	if len(request) > 0 {
		start = (*C.char)(unsafe.Pointer(&request[0]))
	}
	if err := s.takeCluster(); err != nil {
		return nil, 0, err
	}
	return s.call(ctx, mayLeave, 0, func(number C.uint64_t) C.dqlitepy_completion {
		reply := C.send_request(s.handle, number, C.int(how), start, C.uint64_t(len(request)), s.cluster != nil)
		if reply.cluster != nil {
			s.cluster.id.Store(C.GoString(reply.cluster))
			C.dqlitepy_free(unsafe.Pointer(reply.cluster))
			if reply.done.code == C.DQLITEPY_OK {
				s.cluster = nil
			}
		}
		return reply.done
	})
}

// takeCluster binds the session to the cluster that its pool has used, if there is one.
func (s *session) takeCluster() error {
	if s.cluster == nil || s.cluster.id.Load() == nil {
		return nil
	}
	id := C.CString(s.cluster.id.Load().(string))
	defer C.free(unsafe.Pointer(id))
	if done := C.set_used_cluster(s.handle, id); done.code != C.DQLITEPY_OK {
		return failure(done)
	}
	return nil
}

// nextRows returns the next answer, and whether more rows follow.
func (s *session) nextRows(ctx context.Context, rows rowsHandle, mayLeave bool) ([]byte, bool, error) {
	if err := s.awaitLeft(ctx); err != nil {
		return nil, false, err
	}
	answer, rest, err := s.call(ctx, mayLeave, rows, func(number C.uint64_t) C.dqlitepy_completion {
		return C.next_rows(C.dqlitepy_handle(rows), number)
	})
	return answer, rest != 0, err
}

func (s *session) closeRows(rows rowsHandle) error {
	if s.left != nil && s.left.rows == rows {
		return nil // awaitLeft closes them
	}
	if done := C.close_rows(C.dqlitepy_handle(rows)); done.code != C.DQLITEPY_OK {
		return s.failure(context.Background(), done)
	}
	return nil
}

// A step is a call of the library that gets its number.
type step func(C.uint64_t) C.dqlitepy_completion

func (s *session) call(ctx context.Context, mayLeave bool, rows rowsHandle, run step) ([]byte, rowsHandle, error) {
	var done C.dqlitepy_completion
	switch {
	case ctx.Done() == nil:
		done = run(0)
	case ctx.Err() != nil:
		return nil, 0, ctx.Err()
	case mayLeave:
		s.number++
		ended := make(chan C.dqlitepy_completion, 1)
		go func(number C.uint64_t) { ended <- run(number) }(s.number)
		select {
		case done = <-ended:
		case <-ctx.Done():
			s.left = &leftRead{ended, rows}
			return nil, 0, ctx.Err()
		}
	default:
		s.number++
		returned := make(chan struct{})
		defer close(returned)
		go cancelWith(ctx, returned, s.handle, s.number)
		done = run(s.number)
	}
	if done.code != C.DQLITEPY_OK {
		return nil, 0, s.failure(ctx, done)
	}
	if done.message == nil {
		return nil, 0, nil
	}
	return takeAnswer(done), rowsHandle(done.handle), nil
}

func takeAnswer(done C.dqlitepy_completion) []byte {
	defer C.dqlitepy_free(unsafe.Pointer(done.message))
	return append([]byte(nil), unsafe.Slice((*byte)(unsafe.Pointer(done.message)), done.tail)...)
}

// awaitLeft waits for the leftRead, and discards its result. If it has lost the transaction, the next call says so.
func (s *session) awaitLeft(ctx context.Context) error {
	if s.left == nil {
		return nil
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case done := <-s.left.ended:
		rows := s.left.rows
		s.left = nil
		C.dqlitepy_free(unsafe.Pointer(done.message))
		if done.handle != 0 {
			rows = rowsHandle(done.handle)
		}
		if rows != 0 {
			_ = s.closeRows(rows)
		}
		return nil
	}
}

// stopLeft interrupts the leftRead, which may end the transaction and the connection.
func (s *session) stopLeft() {
	if s.left != nil {
		C.dqlitepy_session_cancel(s.handle, s.number)
		s.hasLostSettings = s.hasLostSettings || s.hasTemporarySetup
		_ = s.awaitLeft(context.Background())
	}
}

// Nobody waits for this goroutine, because a cancellation affects only its own call, however early or late it comes.
func cancelWith(ctx context.Context, returned <-chan struct{}, handle C.dqlitepy_handle, number C.uint64_t) {
	select {
	case <-ctx.Done():
		C.dqlitepy_session_cancel(handle, number)
	case <-returned:
	}
}

func (s *session) failure(ctx context.Context, done C.dqlitepy_completion) *Error {
	err := failure(done)
	err.session = s
	switch err.Code {
	case ErrInterrupted, ErrTransactionLost, ErrUnknown:
		err.cause = ctx.Err()
		// A cancellation can end the connection, and only the next call would report that loss.
		s.hasLostSettings = s.hasLostSettings || (err.cause != nil && s.hasTemporarySetup)
	case ErrShutdown, ErrStopped:
		s.isDead = true
	case ErrSettingsLost:
		s.hasLostSettings = true
	}
	return err
}

func failure(done C.dqlitepy_completion) *Error {
	defer C.dqlitepy_free(unsafe.Pointer(done.message))
	return &Error{
		Code:       Code(done.code),
		SQLiteCode: SQLiteCode(done.sqlite_code),
		Message:    C.GoString(done.message),
		Statement:  int(done.tail),
	}
}

func kindOf(query string) kind { return kind(C.kind_of(query)) }

func (s *session) inTransaction() bool { return C.in_transaction(s.handle) != 0 }

func (s *session) hasTemporaryState() bool {
	return C.state_flags(s.handle)&C.DQLITEPY_STATE_TEMPORARY != 0
}

func (s *session) hasForeignKeysOff() bool {
	return C.state_flags(s.handle)&C.DQLITEPY_STATE_FOREIGN_KEYS_OFF != 0
}

func (s *session) usePooledForeignKeys() {
	C.dqlitepy_session_set_foreign_keys(s.handle, C.DQLITEPY_FOREIGN_KEYS_POOLED)
}

func (s *session) useNoForeignKeys() {
	C.dqlitepy_session_set_foreign_keys(s.handle, C.DQLITEPY_FOREIGN_KEYS_OFF)
}

func (s *session) mayRepeat(attempts int, elapsed time.Duration) bool {
	return C.may_repeat(s.handle, C.uint(attempts), C.uint64_t(elapsed.Milliseconds())) != 0
}

func (s *session) close() {
	s.stopLeft()
	C.dqlitepy_session_close(s.handle)
}

func codeName(code Code) string { return C.GoString(C.dqlitepy_code_name(C.int(code))) }

func sqliteCodeName(code SQLiteCode) string {
	return C.GoString(C.dqlitepy_sqlite_code_name(C.int(code)))
}
