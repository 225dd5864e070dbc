package dqlitepy_test

import (
	"context"
	"database/sql"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"dqlitepy"
)

func says(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Fatalf("%v does not say %q", err, part)
	}
}

func descriptors() int { return len(must(os.ReadDir("/proc/self/fd"))) }

func TestABurstWaitsInTheDriver(t *testing.T) {
	const callers = 300
	insert := "INSERT INTO t VALUES (random())"
	for name, write := range map[string]func(*sql.DB) error{
		"transactions": func(db *sql.DB) error {
			return dqlitepy.RunTransaction(background, db, func(tx *sql.Tx) error { return errorOf(tx.Exec(insert)) })
		},
		"Exec":      func(db *sql.DB) error { return errorOf(db.Exec(insert)) },
		"RETURNING": func(db *sql.DB) error { return db.QueryRow(insert + " RETURNING a").Scan(new(int64)) },
		"whole": func(db *sql.DB) error {
			return errorOf(dqlitepy.RunWhole(background, db, dqlitepy.Statement{SQL: insert}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			db := openAt(t, uri(t)+"&busy_timeout_ms=600000", "CREATE TEMP TABLE mine (a)")
			holder, before, ends := must(db.Begin()), descriptors(), make(chan error, callers)
			defer holder.Rollback()
			for i := 0; i < callers; i++ {
				go func() { ends <- write(db) }()
			}
			for limit := time.Now().Add(time.Minute); db.Stats().InUse <= callers; runtime.Gosched() {
				equal(t, time.Now().Before(limit), true)
			}
			// The lock's holder may need a read on another connection.
			for i := 0; i < 100; i++ {
				equal(t, one(db, "/* a read */ WITH u AS (SELECT * FROM t) SELECT count(*) FROM u"), int64(0))
			}
			if added := descriptors() - before; added >= callers/2 {
				t.Errorf("the waiting callers have %d descriptors", added)
			}
			ctx, cancel := context.WithTimeout(background, 20*time.Millisecond)
			defer cancel()
			is(t, errorOf(db.BeginTx(ctx, nil)), context.DeadlineExceeded)
			must(0, holder.Commit())
			for i := 0; i < callers; i++ {
				must(0, <-ends)
			}
			equal(t, one(db, "SELECT count(*) FROM t"), int64(callers))
		})
	}
}

func TestEachEndOfATransactionPassesItsTurnOn(t *testing.T) {
	db := open(t)
	cancelled, cancel := context.WithCancel(background)
	cancel()
	held := must(db.Conn(background))
	defer held.Close()
	for i := 0; i < 20; i++ {
		is(t, errorOf(held.BeginTx(cancelled, nil)), context.Canceled)
		tx := must(held.BeginTx(background, nil))
		equal(t, errorOf(held.BeginTx(background, nil)) != nil, true)
		must(0, tx.Rollback())
		tx = must(held.BeginTx(background, nil))
		is(t, errorOf(tx.Exec("INSERT OR ROLLBACK INTO t VALUES (1), (1)")), dqlitepy.ErrConstraint)
		is(t, tx.Commit(), dqlitepy.ErrTransactionLost)
	}
}

func TestOnlyBeginLeavesATransactionOpen(t *testing.T) {
	db := open(t)
	held := must(db.Conn(background))
	defer held.Close()
	for _, text := range []string{"BEGIN", "SAVEPOINT s", "BEGIN; INSERT INTO t VALUES (1)", "BEGIN; " + numbers + "SELECT i FROM n LIMIT 50000"} {
		for _, err := range []error{errorOf(db.Exec(text)), errorOf(db.Query(text)), errorOf(held.ExecContext(background, text))} {
			is(t, err, dqlitepy.ErrMisuse)
			says(t, err, "Begin")
		}
	}
	is(t, errorOf(held.ExecContext(background, "BEGIN; INSERT INTO t VALUES (2), (2); COMMIT")), dqlitepy.ErrConstraint)
	must(held.ExecContext(background, "INSERT INTO t VALUES (3)"))
	must(db.Exec("BEGIN; INSERT INTO t VALUES (4); COMMIT"))
	tx := must(db.Begin())
	must(tx.Exec("SAVEPOINT s; INSERT INTO t VALUES (5)"))
	must(0, tx.Commit())
	equal(t, stored(db), "3,4,5")
}

func TestNoStatementRunsWithoutTheSetup(t *testing.T) {
	place := uri(t)
	db, broken := openAt(t, place), sql.OpenDB(must(dqlitepy.NewConnector(place, "WRONG")))
	defer broken.Close()
	for i := 0; i < 20; i++ {
		says(t, errorOf(broken.Exec("INSERT INTO t VALUES (1)")), "syntax")
		says(t, errorOf(broken.Begin()), "syntax")
	}
	equal(t, stored(db), "")
}

func TestOpenExplainsTheNamesOfGoSqlite3(t *testing.T) {
	says(t, errorOf(sql.Open("dqlitepy", strings.TrimPrefix(uri(t), "file:"))), `begin with "file:"`)
	for _, name := range []string{":memory:", "file::memory:?cache=shared", "file:test.db?mode=memory"} {
		says(t, errorOf(sql.Open("dqlitepy", name)), "127.0.0.1:0")
	}
}
