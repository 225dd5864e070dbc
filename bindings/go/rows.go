package dqlitepy

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"io"
	"reflect"
	"strings"
	"time"
)

// rows holds one answer at a time, so a long result needs little memory.
type rows struct {
	ctx     context.Context
	session *session
	// 0 if the first answer had all rows.
	handle  rowsHandle
	hasMore bool
	// mayLeave: the statement is a SELECT that may outlast its context. commits: it is a write that commits by itself.
	mayLeave, commits bool
	answer            answer
	// head.rows counts the unread rows of the answer.
	head head
}

var (
	_ driver.RowsColumnTypeDatabaseTypeName = (*rows)(nil)
	_ driver.RowsColumnTypeScanType         = (*rows)(nil)
)

func (r *rows) begin(bytes []byte) {
	r.answer = answer{bytes}
	r.head = r.answer.head()
}

func (r *rows) Columns() []string { return r.head.names }

func (r *rows) Next(values []driver.Value) error {
	for r.head.rows == 0 {
		if !r.hasMore {
			return io.EOF
		}
		bytes, hasMore, err := r.session.nextRows(r.ctx, r.handle, r.mayLeave)
		if r.commits && err != nil && err == r.ctx.Err() {
			return unreadWrite(err)
		}
		if err != nil {
			return err
		}
		r.hasMore = hasMore
		r.begin(bytes)
	}
	r.head.rows--
	for i := range values {
		values[i] = r.answer.value(r.head.types[i])
	}
	return nil
}

// marginOf returns the time that a caller is given to scan a write's rows: a tenth of the context's rest, and at most 10 ms.
func marginOf(ctx context.Context) time.Duration {
	const longest = 10 * time.Millisecond
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline && time.Until(deadline) < 10*longest {
		return time.Until(deadline) / 10
	}
	return longest
}

// endWithin returns the error of a context that has ended, or whose deadline is at most margin away.
func endWithin(ctx context.Context, margin time.Duration) error {
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline && ctx.Err() == nil && time.Until(deadline) <= margin {
		return context.DeadlineExceeded
	}
	return ctx.Err()
}

func unreadWrite(cause error) error {
	const text = "the context has ended before the statement's rows were read, and the statement may be committed"
	return &Error{Code: ErrUnknown, Message: text, cause: cause}
}

// Close lets a write run to its end, and returns its error.
func (r *rows) Close() error {
	handle := r.handle
	r.handle, r.hasMore, r.head.rows = 0, false, 0
	if handle == 0 {
		return nil
	}
	return r.session.closeRows(handle)
}

// ColumnTypeDatabaseTypeName returns the declared type in capitals. It is empty for an expression.
func (r *rows) ColumnTypeDatabaseTypeName(column int) string {
	return strings.ToUpper(string(r.head.types[column]))
}

// ColumnTypeScanType follows the declared type, which SQLite does not enforce.
func (r *rows) ColumnTypeScanType(column int) reflect.Type {
	declared := r.ColumnTypeDatabaseTypeName(column)
	has := func(parts ...string) bool {
		for _, part := range parts {
			if strings.Contains(declared, part) {
				return true
			}
		}
		return false
	}
	switch {
	case declared == "DATETIME" || declared == "DATE" || declared == "TIMESTAMP" || isLongTimeType(r.head.types[column]):
		return reflect.TypeOf(sql.NullTime{})
	case declared == "BOOLEAN":
		return reflect.TypeOf(sql.NullBool{})
	case has("INT"):
		return reflect.TypeOf(sql.NullInt64{})
	case has("CHAR", "CLOB", "TEXT"):
		return reflect.TypeOf(sql.NullString{})
	case has("BLOB"):
		return reflect.TypeOf(sql.RawBytes{})
	case has("REAL", "FLOA", "DOUB", "NUMERIC", "DECIMAL"):
		return reflect.TypeOf(sql.NullFloat64{})
	}
	return reflect.TypeOf(new(any)).Elem()
}
