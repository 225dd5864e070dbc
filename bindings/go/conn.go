// This file implements the connections, statements and transactions of database/sql.

package dqlitepy

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
)

// A connection keeps a request's buffer up to this size for the next one.
const keptBuffer = 64 << 10

// No call that runs SQL returns driver.ErrBadConn, because the pool would repeat it. The session itself repeats what is safe.
type conn struct {
	*session
	buffer []byte
	// Whether the connector has run statements, which only a new connection gets again.
	hasSetup bool
}

var (
	_ driver.DriverContext    = Driver{}
	_ driver.ExecerContext    = (*conn)(nil)
	_ driver.QueryerContext   = (*conn)(nil)
	_ driver.ConnBeginTx      = (*conn)(nil)
	_ driver.Pinger           = (*conn)(nil)
	_ driver.SessionResetter  = (*conn)(nil)
	_ driver.Validator        = (*conn)(nil)
	_ driver.StmtExecContext  = (*stmt)(nil)
	_ driver.StmtQueryContext = (*stmt)(nil)
)

func (c *conn) run(ctx context.Context, how action, query string, args []driver.NamedValue) ([]byte, rowsHandle, error) {
	request, err := appendEntry(c.buffer[:0], query, args)
	if err != nil {
		return nil, 0, err
	}
	if cap(request) <= keptBuffer {
		c.buffer = request
	}
	return c.send(ctx, how, request)
}

func (c *conn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	bytes, _, err := c.run(ctx, actionExec, query, args)
	if err != nil {
		return nil, err
	}
	return (&answer{bytes}).head().changes, nil
}

func (c *conn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	bytes, rest, err := c.run(ctx, actionQuery, query, args)
	if err != nil {
		return nil, err
	}
	found := &rows{ctx: ctx, session: c.session, handle: rest, hasMore: rest != 0}
	found.begin(bytes)
	return found, nil
}

// Ping succeeds if the database can be read, which by default needs a majority.
func (c *conn) Ping(ctx context.Context) error {
	_, err := c.ExecContext(ctx, "SELECT 1 FROM sqlite_master LIMIT 1", nil)
	return err
}

// IsValid is called when the connection returns to the pool, where it must not keep the write lock.
func (c *conn) IsValid() bool { return c.ResetSession(context.Background()) == nil }

// ResetSession only ends a transaction that was left open, so that PRAGMAs and temporary tables stay.
func (c *conn) ResetSession(context.Context) error {
	if c.isDead || (c.hasSetup && c.hasLostSettings) || (c.inTransaction() && c.rollBack() != nil) {
		return driver.ErrBadConn
	}
	return nil
}

func (c *conn) rollBack() error {
	_, _, err := c.send(context.Background(), actionRollback, nil)
	return err
}

func (c *conn) Close() error {
	c.close()
	return nil
}

func (c *conn) Begin() (driver.Tx, error) { return c.BeginTx(context.Background(), driver.TxOptions{}) }

func (c *conn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	if level := sql.IsolationLevel(options.Isolation); level > sql.LevelSerializable {
		return nil, &Error{Code: ErrInvalid, Message: fmt.Sprintf("transactions are serializable, and cannot be %v", level)}
	}
	how := actionBegin
	if options.ReadOnly {
		how = actionReadOnly
	}
	if _, _, err := c.send(ctx, how, nil); err != nil {
		return nil, err
	}
	return tx{c}, nil
}

type tx struct{ conn *conn }

// Commit takes no context, because an interrupted commit has an unknown outcome.
func (t tx) Commit() error {
	_, _, err := t.conn.send(context.Background(), actionCommit, nil)
	if err != nil {
		// database/sql regards the transaction as ended. If this fails too, ResetSession discards the connection.
		_ = t.conn.rollBack()
	}
	return err
}

func (t tx) Rollback() error { return t.conn.rollBack() }

// A stmt is only its text, because the session caches prepared statements.
type stmt struct {
	conn  *conn
	query string
}

func (c *conn) Prepare(query string) (driver.Stmt, error) { return &stmt{c, query}, nil }

func (*stmt) Close() error { return nil }

// NumInput leaves it to the library to compare parameters and values.
func (*stmt) NumInput() int { return -1 }

func (s *stmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	return s.conn.ExecContext(ctx, s.query, args)
}

func (s *stmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	return s.conn.QueryContext(ctx, s.query, args)
}

func (s *stmt) Exec(args []driver.Value) (driver.Result, error) {
	return s.ExecContext(context.Background(), unnamed(args))
}

func (s *stmt) Query(args []driver.Value) (driver.Rows, error) {
	return s.QueryContext(context.Background(), unnamed(args))
}

func unnamed(values []driver.Value) []driver.NamedValue {
	args := make([]driver.NamedValue, len(values))
	for i, value := range values {
		args[i].Value = value
	}
	return args
}
