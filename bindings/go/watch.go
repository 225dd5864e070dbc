package dqlitepy

// #include <dqlitepy.h>
import "C"

import (
	"context"
	"database/sql"
	"errors"
	"time"
	"unsafe"
)

// The length of one wait for new rows: a day.
const watchWaitMs = 24 * 60 * 60 * 1000

// Watch calls handle with the rows of a SELECT: at once, and again whenever they differ. It misses no
// lasting change, but may skip states in between.
//
// Watch returns the error of the context, of handle or of the query. It returns ErrNoLeader if no leader has answered for the
// URI's timeout, because the last rows may then be outdated.
func Watch(ctx context.Context, db *sql.DB, query Statement, handle func(Result) error) error {
	watcher, err := openWatcher(ctx, db, query)
	if err != nil {
		return err
	}
	defer C.dqlitepy_watcher_close(watcher)
	for ctx.Err() == nil {
		began := time.Now()
		result, err := within(ctx, func() (Result, error) { return nextResult(watcher) })
		// An earlier timeout is that of the query.
		if errors.Is(err, ErrTimeout) && time.Since(began) > watchWaitMs*time.Millisecond/2 {
			continue
		}
		if err == nil {
			err = handle(result)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func openWatcher(ctx context.Context, db *sql.DB, query Statement) (watcher C.dqlitepy_handle, err error) {
	from, err := connectorOf(db)
	if err != nil {
		return 0, err
	}
	request, err := query.appendTo(nil)
	if err != nil {
		return 0, &Error{Code: ErrInvalid, Message: err.Error(), cause: err}
	}
	// The watcher takes the setup's PRAGMAs from this session.
	opened, err := from.start(ctx)
	if err != nil {
		return 0, err
	}
	defer opened.close()
	if err := opened.takeCluster(); err != nil {
		return 0, err
	}
	err = check(func() C.int {
		return C.dqlitepy_watcher_open_request(opened.handle, unsafe.Pointer(&request[0]), C.uint64_t(len(request)), &watcher)
	})
	return watcher, err
}

func nextResult(watcher C.dqlitepy_handle) (Result, error) {
	var rows C.dqlitepy_handle
	if err := check(func() C.int { return C.dqlitepy_watcher_next(watcher, watchWaitMs, &rows) }); err != nil {
		return Result{}, err
	}
	defer C.dqlitepy_rows_close(rows)
	// The rows are in memory, so one answer has them all.
	var done C.dqlitepy_completion
	if done.code = C.dqlitepy_rows_answer(rows, 0, &done); done.code != C.DQLITEPY_OK {
		return Result{}, failure(done)
	}
	return readResult(&answer{takeAnswer(done)}), nil
}
