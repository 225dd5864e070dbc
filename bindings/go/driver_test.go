package dqlitepy_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"
	"time"

	"dqlitepy"
)

const numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) "

var background = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func uri(t *testing.T) string { return "file:app.db?address=127.0.0.1:0&dir=" + t.TempDir() }

func openAt(t *testing.T, uri string, setup ...string) *sql.DB {
	db := sql.OpenDB(must(dqlitepy.NewConnector(uri, setup...)))
	t.Cleanup(func() { must(0, db.Close()); must(0, dqlitepy.Shutdown()) })
	must(db.Exec("CREATE TABLE IF NOT EXISTS t (a UNIQUE)"))
	return db
}

func open(t *testing.T, setup ...string) *sql.DB { return openAt(t, uri(t), setup...) }

func equal(t *testing.T, found, expected any) {
	t.Helper()
	if !reflect.DeepEqual(found, expected) {
		t.Fatalf("%#v is not %#v", found, expected)
	}
}

func is(t *testing.T, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("%#v is not %v", err, target)
		}
	}
}

func errorOf[T any](_ T, err error) error { return err }

func one(db interface{ QueryRow(string, ...any) *sql.Row }, query string, args ...any) (value any) {
	must(0, db.QueryRow(query, args...).Scan(&value))
	return value
}

func stored(db *sql.DB) any { return one(db, "SELECT coalesce(group_concat(a), '') FROM t") }

func TestOpenNamesAWrongKey(t *testing.T) {
	_, err := sql.Open("dqlitepy", uri(t)+"&_txlock=immediate")
	is(t, err, dqlitepy.ErrInvalid)
	equal(t, strings.Contains(err.Error(), "_txlock"), true)
	is(t, errorOf(sql.Open("dqlitepy", uri(t)+"\x00&cluster=127.0.0.1:1")), dqlitepy.ErrInvalid)
}

func TestNewConnectionsFindTheDatabaseAfterChdir(t *testing.T) {
	defer os.Chdir(must(os.Getwd()))
	odd := t.TempDir() + "/odd %41?#ä"
	must(0, os.Mkdir(odd, 0o700))
	must(0, os.Chdir(odd))
	db := openAt(t, "file:app.db?dir=data&address=127.0.0.1:0")
	must(db.Exec("INSERT INTO t VALUES (1)"))
	must(os.Stat("data/dqlite-lock"))
	must(0, os.Chdir(t.TempDir()))
	db.SetMaxIdleConns(0)
	equal(t, stored(db), "1")
}

func TestAScriptKeepsTheIdOfItsLastInsert(t *testing.T) {
	result := must(open(t).Exec("INSERT INTO t VALUES (1), (2), (3); INSERT OR IGNORE INTO t VALUES (1); DELETE FROM t WHERE a < 3"))
	equal(t, []int64{must(result.LastInsertId()), must(result.RowsAffected())}, []int64{3, 2})
}

func TestThePoolKeepsNoConnectionWithoutItsSetup(t *testing.T) {
	db := open(t, "CREATE TEMP VIEW mine AS SELECT 7")
	db.SetMaxOpenConns(1)
	// The interruption ends the connection to the leader.
	ctx, cancel := context.WithTimeout(background, 200*time.Millisecond)
	defer cancel()
	is(t, errorOf(db.ExecContext(ctx, "INSERT INTO t "+numbers+"SELECT count(*) FROM n")), context.DeadlineExceeded)
	equal(t, one(db, "SELECT * FROM mine"), int64(7))
}

func TestErrorsHaveCodes(t *testing.T) {
	_, err := open(t).Exec("INSERT INTO t VALUES (1), (1)")
	err = fmt.Errorf("wrapped: %w", err)
	is(t, err, dqlitepy.ErrConstraint, dqlitepy.ErrConstraintUnique)
	for _, other := range []error{dqlitepy.ErrConstraintCheck, dqlitepy.ErrUnknown, dqlitepy.SQLiteCode(0), driver.ErrBadConn} {
		equal(t, errors.Is(err, other), false)
	}
	var found *dqlitepy.Error
	equal(t, errors.As(err, &found) && found.Code == 1019, true)
	equal(t, dqlitepy.ErrUnknown.Error()+" "+found.SQLiteCode.Error(), "DQLITEPY_UNKNOWN SQLITE_CONSTRAINT_UNIQUE")
}

// GORM's TranslateError reads an error in this way.
func TestAnErrorHasTheJSONOfGoSqlite3(t *testing.T) {
	var found struct{ Code, ExtendedCode, SQLiteCode int }
	must(0, json.Unmarshal(must(json.Marshal(errorOf(open(t).Exec("INSERT INTO t VALUES (1), (1)")))), &found))
	equal(t, []int{found.Code, found.ExtendedCode, found.SQLiteCode}, []int{1019, 2067, 2067})
}

func TestEachBooleanButZeroIsTrue(t *testing.T) {
	db := open(t)
	must(db.Exec("CREATE TABLE u (flag BOOLEAN); INSERT INTO u VALUES (-1), (2), (0)"))
	rows := must(dqlitepy.RunWhole(background, db, dqlitepy.Statement{SQL: "SELECT flag FROM u"}))[0].Rows
	equal(t, rows, [][]any{{true}, {true}, {false}})
}

func TestTheTimesOfOtherDriversAreScanned(t *testing.T) {
	db, expected := open(t), time.Date(2026, 3, 1, 8, 1, 20, 0, time.UTC)
	must(db.Exec("CREATE TABLE u (a DATETIME, b timestamp with time zone, c TIMESTAMPTZ, d DATETIME(3))"))
	for _, value := range []any{
		expected, "2026-03-01 08:01:20 +0000 UTC", "2026-03-01 05:01:20.0 -0300 -03 m=+0.004", "2026-03-01 09:01:20+01",
	} {
		var found [4]time.Time
		must(db.Exec("DELETE FROM u; INSERT INTO u VALUES (?1, ?1, ?1, ?1)", value))
		must(0, db.QueryRow("SELECT * FROM u").Scan(&found[0], &found[1], &found[2], &found[3]))
		for _, at := range found {
			equal(t, at.UTC(), expected)
		}
	}
}

func TestAPoolThatOnlyQueriesHasTransactions(t *testing.T) {
	place := uri(t)
	writer, reader := openAt(t, place), sql.OpenDB(must(dqlitepy.NewConnector(place, "PRAGMA query_only = ON")))
	defer reader.Close()
	holder := must(writer.Begin())
	tx := must(reader.Begin())
	equal(t, one(tx, "SELECT count(*) FROM t"), int64(0))
	must(0, holder.Rollback())
	is(t, errorOf(tx.Exec("INSERT INTO t VALUES (1)")), dqlitepy.ErrReadOnly)
	must(0, tx.Commit())
}

func TestWrongValuesRunNothing(t *testing.T) {
	db := open(t)
	for _, args := range [][]any{{}, {1, 2}, {sql.Named("b", 1)}, {"a\x00b"}} {
		is(t, errorOf(db.Exec("INSERT INTO t VALUES (0); INSERT INTO t VALUES (:a)", args...)), dqlitepy.ErrInvalid)
	}
	for _, query := range []string{"INSERT INTO t VALUES ($2), ($1)", "INSERT INTO t VALUES (0); INSERT INTO t VALUES (@2), (@1)"} {
		is(t, errorOf(db.Exec(query, 1, 2)), dqlitepy.ErrInvalid)
	}
	equal(t, one(db, "SELECT $1 || $2 || $1", "a", "b"), "aba")
	equal(t, stored(db), "")
}

func TestATextThatIsNoTimeIsNotHidden(t *testing.T) {
	db := open(t)
	must(db.Exec("CREATE TABLE u (at DATETIME); INSERT INTO u VALUES ('soon')"))
	equal(t, one(db, "SELECT at FROM u"), "soon")
	equal(t, db.QueryRow("SELECT at FROM u").Scan(new(time.Time)) != nil, true)
}

func TestLongResultsStream(t *testing.T) {
	db := open(t)
	endless := must(db.Prepare(numbers + "SELECT i + ? FROM n"))
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	tx := must(db.Begin())
	for _, rows := range []*sql.Rows{must(endless.QueryContext(ctx, 0)), must(tx.Query(numbers + "SELECT i FROM n LIMIT 50000"))} {
		for expected, found := 1, 0; expected <= 50000; expected++ {
			equal(t, rows.Next(), true)
			must(0, rows.Scan(&found))
			equal(t, found, expected)
			if expected%20000 == 0 {
				must(tx.Exec("INSERT INTO t VALUES (random())"))
			}
		}
		must(0, rows.Close())
	}
	must(0, tx.Commit())
	equal(t, one(db, "INSERT INTO t "+numbers+"SELECT i FROM n LIMIT 30000 RETURNING a"), int64(1))
	equal(t, one(db, "SELECT count(*) FROM t"), int64(30004))
}

func TestAnErrorAmongTheRowsIsReported(t *testing.T) {
	rows := must(open(t).Query(numbers + "SELECT abs(-9223372036854775807 - i / 40000) FROM n"))
	for rows.Next() {
	}
	is(t, rows.Err(), dqlitepy.SQLiteCode(1))
}

func TestAContextEndsItsCallAndNoOther(t *testing.T) {
	db := open(t)
	db.SetMaxOpenConns(1)
	// The deadlines fall before, at and after the call's start.
	for wait := time.Duration(0); wait < 2*time.Millisecond; wait = wait*11/10 + time.Microsecond {
		ctx, cancel := context.WithTimeout(background, wait)
		is(t, errorOf(db.ExecContext(ctx, numbers+"SELECT count(*) FROM n")), context.DeadlineExceeded)
		cancel()
		ctx, cancel = context.WithCancel(background)
		must(db.ExecContext(ctx, "SELECT 1"))
		cancel()
		must(0, db.Ping())
	}
}

func TestAContextEndsTheWaitForTheLock(t *testing.T) {
	db := open(t)
	holder := must(db.Begin())
	ctx, cancel := context.WithTimeout(background, 50*time.Millisecond)
	defer cancel()
	held := must(db.Conn(background))
	defer held.Close()
	is(t, errorOf(held.BeginTx(ctx, nil)), context.DeadlineExceeded)
	reader := must(held.BeginTx(background, &sql.TxOptions{ReadOnly: true}))
	must(holder.Exec("INSERT INTO t VALUES (1)"))
	equal(t, one(reader, "SELECT count(*) FROM t"), int64(0))
	must(0, holder.Commit())
	equal(t, one(reader, "SELECT count(*) FROM t"), int64(0))
	is(t, errorOf(reader.Exec("DELETE FROM t")), dqlitepy.ErrReadOnly)
	must(0, reader.Rollback())
	is(t, errorOf(db.BeginTx(background, &sql.TxOptions{Isolation: sql.LevelLinearizable})), dqlitepy.ErrInvalid)
}

func TestThePoolRepeatsNoInterruptedWrite(t *testing.T) {
	db := open(t)
	must(db.Exec("CREATE TABLE u (a)"))
	outcomes := map[int]error{}
	for i := 0; i < 300; i++ {
		ctx, cancel := context.WithTimeout(background, time.Duration(i*i)*50*time.Nanosecond)
		_, outcomes[i] = db.ExecContext(ctx, "INSERT INTO u VALUES (?)", i)
		cancel()
	}
	tx := must(db.Begin()) // waits for a write that is still under way
	defer tx.Rollback()
	for i, err := range outcomes {
		count := one(tx, "SELECT count(*) FROM u WHERE a = ?", i).(int64)
		if count > 1 || (err == nil) != (count == 1) && !errors.Is(err, dqlitepy.ErrUnknown) {
			t.Fatalf("%d rows after %v", count, err)
		}
	}
}

func TestThePoolEndsOnlyTransactions(t *testing.T) {
	place := uri(t)
	db, other := openAt(t, place, "PRAGMA recursive_triggers = ON"), openAt(t, place+"&busy_timeout_ms=1000")
	db.SetMaxOpenConns(1)
	_, err := db.Exec("CREATE TEMP TABLE mine (a); PRAGMA cache_size = 77; BEGIN IMMEDIATE; INSERT INTO t VALUES (1)")
	is(t, err, dqlitepy.ErrMisuse)
	must(other.Exec("INSERT INTO t VALUES (2)"))
	equal(t, stored(db), "2")
	equal(t, one(db, "SELECT count(*) FROM mine"), int64(0))
	equal(t, []any{one(db, "PRAGMA cache_size"), one(db, "PRAGMA recursive_triggers")}, []any{int64(77), int64(1)})
}

func TestAFailedCommitEndsItsTransaction(t *testing.T) {
	db := open(t)
	must(db.Exec("CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)"))
	held := must(db.Conn(background))
	defer held.Close()
	tx := must(held.BeginTx(background, nil))
	must(tx.Exec("INSERT INTO child VALUES (1)"))
	is(t, tx.Commit(), dqlitepy.ErrConstraintForeignKey)
	must(held.ExecContext(background, "INSERT INTO t VALUES (2)"))
	equal(t, stored(db), "2")
}

func TestATransactionStoresNoHalf(t *testing.T) {
	db, attempts := open(t), 0
	err := dqlitepy.RunTransaction(background, db, func(tx *sql.Tx) error {
		attempts++
		for _, a := range []int{1, 1, 2} {
			tx.Exec("INSERT OR ROLLBACK INTO t VALUES (?)", a)
		}
		return nil
	})
	is(t, err, dqlitepy.ErrTransactionLost)
	equal(t, attempts, 1)
	func() {
		defer func() { equal(t, recover(), "failed") }()
		dqlitepy.RunTransaction(background, db, func(tx *sql.Tx) error { must(tx.Exec("INSERT INTO t VALUES (3)")); panic("failed") })
	}()
	must(0, dqlitepy.RunTransaction(background, db, func(tx *sql.Tx) error { return errorOf(tx.Exec("INSERT INTO t VALUES (4)")) }))
	equal(t, stored(db), "4")
}

func TestACancelledTransactionIsNotRepeated(t *testing.T) {
	db, attempts := open(t), 0
	err := dqlitepy.RunTransaction(background, db, func(tx *sql.Tx) error {
		attempts++
		ctx, cancel := context.WithTimeout(background, 100*time.Millisecond)
		defer cancel()
		return errorOf(tx.ExecContext(ctx, "INSERT INTO t "+numbers+"SELECT count(*) FROM n"))
	})
	is(t, err, context.DeadlineExceeded)
	equal(t, attempts, 1)
}

func TestWholeTransactions(t *testing.T) {
	db := open(t)
	insert := dqlitepy.Statement{SQL: "INSERT INTO t VALUES (:a), (?)", Args: []any{sql.Named("a", 5), uint8(6)}}
	var failure *dqlitepy.Error
	for _, second := range []dqlitepy.Statement{insert, {SQL: "SELECT ?", Args: []any{t}}, {SQL: "COMMIT"}} {
		equal(t, errors.As(errorOf(dqlitepy.RunWhole(background, db, insert, second)), &failure), true)
		equal(t, failure.Statement, 2)
	}
	results := must(dqlitepy.RunWhole(background, db, insert, dqlitepy.Statement{SQL: "SELECT a, NULL AS b FROM t"}))
	equal(t, []int64{results[0].LastInsertID, results[0].RowsAffected}, []int64{2, 2})
	equal(t, results[1], dqlitepy.Result{Columns: []string{"a", "b"}, Rows: [][]any{{int64(5), nil}, {int64(6), nil}}})
	equal(t, len(must(dqlitepy.RunWhole(background, db))), 0)
}

func TestNoPoolRestartsANodeAfterShutdown(t *testing.T) {
	place := uri(t)
	db := openAt(t, place)
	must(db.Exec("INSERT INTO t VALUES (1)"))
	must(0, dqlitepy.Shutdown())
	for i := 0; i < 3; i++ {
		is(t, errorOf(db.Exec("INSERT INTO t VALUES (2)")), dqlitepy.ErrShutdown)
	}
	equal(t, stored(openAt(t, place)), "1")
}

func TestGoroutinesWriteUnderSignalsAndGarbageCollection(t *testing.T) {
	db := open(t)
	must(0, pprof.StartCPUProfile(io.Discard)) // its signals also reach threads that are inside the library
	defer pprof.StopCPUProfile()
	// On a busy machine, the last writer waits for longer than the busy timeout.
	ctx, cancel := context.WithTimeout(background, 5*time.Minute)
	defer cancel()
	var writers sync.WaitGroup
	for writer := 0; writer < 8; writer++ {
		writers.Add(1)
		go func(writer int) {
			defer writers.Done()
			must(0, dqlitepy.RunTransaction(ctx, db, func(tx *sql.Tx) error {
				for i := 0; i < 1250; i++ {
					must(tx.Exec("INSERT INTO t VALUES (?)", fmt.Sprint(writer, i)))
				}
				return nil
			}))
		}(writer)
	}
	done := make(chan struct{})
	go func() { writers.Wait(); close(done) }()
	for {
		select {
		case <-done:
			equal(t, one(db, "SELECT count(*) FROM t"), int64(10000))
			return
		default:
			runtime.GC()
		}
	}
}
