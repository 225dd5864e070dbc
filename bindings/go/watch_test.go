package dqlitepy_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"dqlitepy"
)

func TestWatchGivesEachNewResult(t *testing.T) {
	db := open(t)
	ctx, cancel := context.WithTimeout(background, time.Minute)
	defer cancel()
	query := dqlitepy.Statement{SQL: "SELECT a, :b FROM t ORDER BY a", Args: []any{sql.Named("b", "text")}}
	var counts []int
	err := dqlitepy.Watch(ctx, db, query, func(result dqlitepy.Result) error {
		if counts = append(counts, len(result.Rows)); len(result.Rows) == 0 {
			// These rows need several messages.
			return errorOf(db.Exec("INSERT INTO t " + numbers + "SELECT i FROM n LIMIT 20000"))
		}
		equal(t, result.Rows[len(result.Rows)-1], []any{int64(20000), "text"})
		time.AfterFunc(10*time.Millisecond, cancel)
		return nil
	})
	is(t, err, context.Canceled)
	equal(t, counts, []int{0, 20000})
}

func TestWatchEndsWithAnError(t *testing.T) {
	db, own := open(t), errors.New("of the handler")
	watch := func(query string, args ...any) error {
		return dqlitepy.Watch(background, db, dqlitepy.Statement{SQL: query, Args: args}, func(dqlitepy.Result) error { return own })
	}
	is(t, watch("SELECT a FROM t"), own)
	is(t, watch("DELETE FROM t"), dqlitepy.ErrInvalid)
	is(t, watch("SELECT ?", t), dqlitepy.ErrInvalid)
	says(t, watch("SELECT * FROM missing"), "no such table")
}
