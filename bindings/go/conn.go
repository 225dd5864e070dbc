// This file implements the connections, statements and transactions of database/sql.

package dqlitepy

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"time"
)

// A connection keeps a request's buffer up to this size for the next one.
const keptBuffer = 64 << 10

// The pause before another wait for the write lock, which matters if the busy timeout is 0.
const busyPause = 10 * time.Millisecond

// No call that runs SQL returns driver.ErrBadConn, which the pool would retry. The session itself repeats what is safe.
type conn struct {
	// The session is nil until the first turn, so that a waiting caller costs the node nothing.
	*session
	connector *connector
	buffer    []byte
	// The queue in which the open transaction has its turn, or nil.
	transaction *queue
	// Whether Driver.Open has made the connector for this connection alone.
	ownsConnector bool
	// The value of poolKeys.switches after this connection's PRAGMA foreign_keys = OFF, or 0.
	keysOffAt int64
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
	if c.transaction != nil {
		if c.keepRowsFor(query) {
			defer c.usePooledForeignKeys()
		}
		bytes, rest, err := c.sendOrLeave(ctx, how, request, c.mayLeave(ctx, query))
		if c.left != nil {
			c.buffer = nil
		}
		return bytes, rest, err
	}
	// The first statement suffices to choose a queue.
	line, first := c.connector.writes, kindOf(query)
	if first == kindSelect || first == kindPragma {
		line = c.connector.reads
	}
	if err := c.enter(ctx, line); err != nil {
		return nil, 0, err
	}
	defer line.leave()
	if (first == kindPragma || hasInnerSemicolon(query)) && setsForeignKeys(query) {
		defer c.noteForeignKeys()
	}
	if c.keepRowsFor(query) {
		defer c.usePooledForeignKeys()
	}
	for {
		bytes, rest, err := c.sendAlone(ctx, how, request)
		// Never repeat a script, because its earlier statements are committed.
		if err == nil || !isSingle(query) || !waitsLonger(ctx, err) {
			return bytes, rest, err
		}
	}
}

// mayLeave tells whether the end of the context should leave the statement running, to save its transaction.
func (c *conn) mayLeave(ctx context.Context, query string) bool {
	return c.transaction != nil && ctx.Done() != nil && isSelect(query)
}

// waitsLonger tells whether to repeat a call, because it has not got the write lock and its context has a deadline.
// The repetition reports the context's end.
func waitsLonger(ctx context.Context, err error) bool {
	var failure *Error
	if _, hasDeadline := ctx.Deadline(); !hasDeadline || !errors.As(err, &failure) || failure.SQLiteCode != ErrBusy {
		return false
	}
	pause(ctx, busyPause)
	return true
}

func pause(ctx context.Context, length time.Duration) {
	timer := time.NewTimer(length)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

// sendPatiently sends a request that does nothing without the write lock.
func (s *session) sendPatiently(ctx context.Context, how action, request []byte) ([]byte, error) {
	for {
		bytes, _, err := s.send(ctx, how, request)
		if err == nil || !waitsLonger(ctx, err) {
			return bytes, err
		}
	}
}

// enter waits for a turn, and gives the connection its session. After a success the caller must leave the queue.
func (c *conn) enter(ctx context.Context, line *queue) (err error) {
	if err = line.enter(ctx); err != nil || c.session != nil {
		return err
	}
	if c.session, err = c.connector.start(ctx); err != nil {
		line.leave()
	}
	return err
}

// sendAlone sends a request, and rolls back a transaction that the request leaves open. A driver cannot tell a sql.Conn from
// a pooled connection, and the pool would discard that transaction's writes after they have succeeded.
func (s *session) sendAlone(ctx context.Context, how action, request []byte) ([]byte, rowsHandle, error) {
	bytes, rest, err := s.send(ctx, how, request)
	if !s.inTransaction() {
		return bytes, rest, err
	}
	if rest != 0 {
		_ = s.closeRows(rest) // the rollback undoes the statement, so its error does not matter
	}
	if s.rollBack() != nil {
		s.isDead = true
	}
	if err == nil {
		err = &Error{Code: ErrMisuse, Message: "the SQL has left a transaction open, which is rolled back. " +
			"What to do: call Begin or BeginTx, and run the statements on its sql.Tx"}
	}
	return nil, 0, err
}

func (c *conn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	bytes, _, err := c.run(ctx, actionExec, query, args)
	if err != nil {
		return nil, err
	}
	return (&answer{bytes}).head().changes, nil
}

func (c *conn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	margin := marginOf(ctx)
	bytes, rest, err := c.run(ctx, actionQuery, query, args)
	if err != nil {
		return nil, err
	}
	found := &rows{ctx: ctx, session: c.session, handle: rest, hasMore: rest != 0}
	found.mayLeave = rest != 0 && c.mayLeave(ctx, query)
	found.commits = c.transaction == nil && ctx.Done() != nil && !isSelect(query)
	// database/sql hides the rows once the context ends, and reports only that, as if nothing was written.
	if cause := endWithin(ctx, margin); found.commits && cause != nil {
		_ = found.Close()
		return nil, unreadWrite(cause)
	}
	found.begin(bytes)
	return found, nil
}

const pingQuery = "SELECT 1 FROM sqlite_master LIMIT 1"

// Ping succeeds if the database can be read, which by default needs a majority.
func (c *conn) Ping(ctx context.Context) error {
	_, err := c.ExecContext(ctx, pingQuery, nil)
	return err
}

// IsValid is called when the connection returns to the pool, where it must not keep the write lock.
func (c *conn) IsValid() bool { return c.ResetSession(context.Background()) == nil }

// ResetSession only ends a transaction that was left open, so that PRAGMAs and temporary tables stay.
func (c *conn) ResetSession(context.Context) error {
	if c.session == nil {
		return nil
	}
	// A session that has lost its settings is replaced, because only a new connection runs the setup.
	lacksSetup := c.hasLostSettings && len(c.connector.setup) > 0
	if c.isDead || lacksSetup || c.hasMissedOn() || (c.inTransaction() && c.rollBack() != nil) {
		return driver.ErrBadConn
	}
	return nil
}

func (s *session) rollBack() error {
	s.stopLeft()
	_, _, err := s.send(context.Background(), actionRollback, nil)
	return err
}

func (c *conn) endTurn() {
	if c.transaction != nil {
		c.transaction.leave()
		c.transaction = nil
	}
}

func (c *conn) Close() error {
	if c.session != nil {
		c.close()
	}
	c.endTurn()
	if c.ownsConnector {
		return c.connector.Close()
	}
	return nil
}

func (c *conn) Begin() (driver.Tx, error) { return c.BeginTx(context.Background(), driver.TxOptions{}) }

func (c *conn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	if level := sql.IsolationLevel(options.Isolation); level > sql.LevelSerializable {
		return nil, &Error{Code: ErrInvalid, Message: fmt.Sprintf("transactions are serializable, and cannot be %v", level)}
	}
	if c.transaction != nil {
		return nil, &Error{Code: ErrMisuse, Message: "the connection has a transaction already"}
	}
	how, line := actionBegin, c.connector.writeTransactions
	if options.ReadOnly {
		how, line = actionReadOnly, c.connector.readTransactions
	}
	if err := c.enter(ctx, line); err != nil {
		return nil, err
	}
	if _, err := c.sendPatiently(ctx, how, nil); err != nil {
		line.leave()
		return nil, err
	}
	c.transaction = line
	return tx{c}, nil
}

type tx struct{ conn *conn }

// Commit takes no context, because an interrupted commit has an unknown outcome.
func (t tx) Commit() error {
	defer t.conn.endTurn()
	_, _, err := t.conn.send(context.Background(), actionCommit, nil)
	if err != nil {
		// database/sql regards the transaction as ended. If this fails too, ResetSession discards the connection.
		_ = t.conn.rollBack()
	}
	return err
}

func (t tx) Rollback() error {
	defer t.conn.endTurn()
	return t.conn.rollBack()
}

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
