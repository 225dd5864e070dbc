package dqlitepy

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"time"
)

// RunTransaction calls work in a writing transaction, and commits if it returns nil. An error or a panic rolls back.
//
// If a change of the leader loses the transaction, work runs again: ten times at most, and until the URI's timeout has
// passed. So work must have no other effects, and must return or wrap the errors of its statements.
// After ErrUnknown the transaction may be committed.
func RunTransaction(ctx context.Context, db *sql.DB, work func(*sql.Tx) error) error {
	// The connection is held across attempts, because its session says whether a lost transaction may be repeated.
	held, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer held.Close()
	for attempts, began := 1, time.Now(); ; attempts++ {
		err := attempt(ctx, held, work)
		var lost *Error
		if !errors.As(err, &lost) || lost.Code != ErrTransactionLost || lost.session == nil {
			return err
		}
		if lost.cause != nil || !lost.session.mayRepeat(attempts, time.Since(began)) {
			return err
		}
	}
}

func attempt(ctx context.Context, held *sql.Conn, work func(*sql.Tx) error) error {
	tx, err := held.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := work(tx); err != nil {
		// work may have failed on data from a commit that is lost. Report that loss, and hide work's error from errors.Is.
		if lost := tx.Rollback(); errors.Is(lost, ErrTransactionLost) {
			return fmt.Errorf("%w (after: %v)", lost, err)
		}
		return err
	}
	return tx.Commit()
}

// Statement is a part of a whole transaction, or the query of Watch. Its Args are those of Exec, and may be made by sql.Named.
type Statement struct {
	SQL  string
	Args []any
}

func (s Statement) appendTo(request []byte) ([]byte, error) {
	args, err := converted(s.Args)
	if err != nil {
		return nil, err
	}
	return appendEntry(request, s.SQL, args)
}

// Result is the outcome of a Statement. Its values are those that Scan stores in an any.
type Result struct {
	Columns      []string
	Rows         [][]any
	LastInsertID int64
	// RowsAffected is -1 for a statement with RETURNING on a leader of go-dqlite.
	RowsAffected int64
}

// RunWhole runs statements as one transaction: all or none, exactly once across a change of the leader, and usually in
// one round trip. After ErrUnknown the transaction may be committed.
func RunWhole(ctx context.Context, db *sql.DB, statements ...Statement) ([]Result, error) {
	var request []byte
	for i, statement := range statements {
		var err error
		if request, err = statement.appendTo(request); err != nil {
			return nil, &Error{Code: ErrInvalid, Message: err.Error(), Statement: i + 1, cause: err}
		}
	}
	held, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	defer held.Close()
	var all answer
	err = held.Raw(func(raw any) (err error) {
		own, isOurs := raw.(*conn)
		if !isOurs {
			return &Error{Code: ErrMisuse, Message: fmt.Sprintf("RunWhole needs a connection of this driver, not a %T", raw)}
		}
		if err := own.enter(ctx, own.connector.writes); err != nil {
			return err
		}
		defer own.connector.writes.leave()
		all.rest, err = own.sendPatiently(ctx, actionWhole, request)
		return err
	})
	if err != nil {
		return nil, err
	}
	results := make([]Result, len(statements))
	for i := range results {
		results[i] = readResult(&all)
	}
	return results, nil
}

func converted(values []any) (args []driver.NamedValue, err error) {
	args = make([]driver.NamedValue, len(values))
	for i, value := range values {
		if named, isNamed := value.(sql.NamedArg); isNamed {
			args[i].Name, value = named.Name, named.Value
		}
		if args[i].Value, err = driver.DefaultParameterConverter.ConvertValue(value); err != nil {
			return nil, fmt.Errorf("argument %d: %w", i+1, err)
		}
	}
	return args, nil
}

func readResult(all *answer) Result {
	found := all.head()
	result := Result{found.names, make([][]any, found.rows), found.lastInsertID, found.rowsAffected}
	for i := range result.Rows {
		result.Rows[i] = make([]any, len(found.names))
		for column := range found.names {
			result.Rows[i][column] = all.value(found.types[column])
		}
	}
	return result
}
