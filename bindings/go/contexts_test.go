package dqlitepy_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"dqlitepy"
)

// late is a context whose deadline has passed, and whose timer has not fired yet.
type late struct {
	context.Context
	deadline time.Time
}

func (l late) Deadline() (time.Time, bool) { return l.deadline, true }

// cancelling ends itself when it is first asked for its error after a commit.
type cancelling struct {
	context.Context
	cancel      func()
	isCommitted func() bool
}

func (c cancelling) Err() error {
	if c.isCommitted() {
		c.cancel()
	}
	return c.Context.Err()
}

func TestAWriteWhoseRowsAreHiddenIsUnknown(t *testing.T) {
	db := open(t)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	past := time.Now()
	err := db.QueryRowContext(late{ctx, past}, "INSERT INTO t VALUES (1) RETURNING a").Scan(new(int))
	is(t, err, dqlitepy.ErrUnknown, context.DeadlineExceeded)
	must(0, db.QueryRowContext(late{ctx, past}, "SELECT a FROM t WHERE a != ';'").Scan(new(int)))

	ending := cancelling{ctx, cancel, func() bool { return stored(db) == "1,2" }}
	is(t, db.QueryRowContext(ending, "INSERT INTO t VALUES (2) RETURNING a").Scan(new(int)), dqlitepy.ErrUnknown, context.Canceled)
}

func TestADeadlineOutlastsTheBusyTimeout(t *testing.T) {
	db := openAt(t, uri(t)+"&busy_timeout_ms=10")
	holder := must(db.Begin())
	defer holder.Rollback()
	insert := "INSERT INTO t VALUES (random() || ';'); -- it's one statement;"
	is(t, errorOf(db.Exec(insert)), dqlitepy.ErrBusy)
	ctx, cancel := context.WithTimeout(background, time.Minute)
	defer cancel()
	ends := make(chan error, 3)
	go func() { ends <- errorOf(db.ExecContext(ctx, insert)) }()
	go func() { ends <- errorOf(dqlitepy.RunWhole(ctx, db, dqlitepy.Statement{SQL: insert})) }()
	go func() {
		tx, err := db.BeginTx(ctx, nil)
		if err == nil {
			err = tx.Commit()
		}
		ends <- err
	}()
	short, cancelShort := context.WithTimeout(background, 300*time.Millisecond)
	defer cancelShort()
	is(t, errorOf(db.BeginTx(short, nil)), context.DeadlineExceeded)
	// A script is not repeated, because its first statements would run twice.
	is(t, errorOf(db.ExecContext(ctx, "CREATE TEMP TABLE once (a); "+insert)), dqlitepy.ErrBusy)
	must(0, holder.Commit())
	for i := 0; i < cap(ends); i++ {
		must(0, <-ends)
	}
	equal(t, one(db, "SELECT count(*) FROM t"), int64(2))
}

func TestASelectWhoseContextEndsKeepsItsTransaction(t *testing.T) {
	db := open(t)
	tx := must(db.Begin())
	defer tx.Rollback()
	// The first is slow before its first row, and the second between two answers.
	for i, slow := range []string{
		numbers + "SELECT count(';') FROM (SELECT i FROM n LIMIT 500000)",
		numbers + "SELECT i FROM (SELECT i FROM n LIMIT 500000) WHERE i < 20000 OR i > 480000",
	} {
		ctx, cancel := context.WithCancel(background)
		defer cancel()
		if i == 0 {
			time.AfterFunc(5*time.Millisecond, cancel)
		}
		rows, err := tx.QueryContext(ctx, slow)
		if err == nil {
			for time.AfterFunc(20*time.Millisecond, cancel); rows.Next(); {
			}
			err = rows.Err()
		}
		if err != nil && !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		must(tx.Exec("INSERT INTO t VALUES (?)", i))
	}
	must(0, tx.Commit())
	equal(t, stored(db), "0,1")

	// A rollback does not wait for such a SELECT.
	tx = must(db.Begin())
	ctx, cancel := context.WithTimeout(background, 20*time.Millisecond)
	defer cancel()
	is(t, tx.QueryRowContext(ctx, numbers+"SELECT count(*) FROM n").Scan(new(int)), context.DeadlineExceeded)
	must(0, tx.Rollback())
	must(db.Exec("DELETE FROM t"))
}
