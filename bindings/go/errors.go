package dqlitepy

import "encoding/json"

// Error is the type of all errors from the library. errors.Is matches it with its Code, with its primary and its
// extended SQLiteCode, and with the error of a context that has ended the call.
type Error struct {
	// Code is one of the library's codes, or 1000 plus SQLite's primary code.
	Code Code
	// SQLiteCode is SQLite's extended result code, or 0.
	SQLiteCode SQLiteCode
	Message    string
	// Statement is the position, from 1, of the statement that has made RunWhole fail. Otherwise it is 0.
	Statement int

	cause   error
	session *session
}

func (e *Error) Error() string { return e.Message }

// Unwrap returns the error of the context that has ended the call, or nil.
func (e *Error) Unwrap() error { return e.cause }

// Is reports whether target is one of the error's codes.
func (e *Error) Is(target error) bool {
	switch code := target.(type) {
	case Code:
		return code == e.Code
	case SQLiteCode:
		return code != 0 && (code == e.SQLiteCode || code == e.SQLiteCode&0xff)
	}
	return false
}

// MarshalJSON adds the member ExtendedCode of go-sqlite3's errors, by which GORM's TranslateError recognizes an error.
func (e *Error) MarshalJSON() ([]byte, error) {
	type fields Error
	return json.Marshal(struct {
		*fields
		ExtendedCode SQLiteCode
	}{(*fields)(e), e.SQLiteCode})
}

// Code is a return code of the library.
type Code int

func (c Code) Error() string { return codeName(c) }

// SQLiteCode is a primary or an extended result code of SQLite. Convert the number of one that has no name here.
type SQLiteCode int

func (c SQLiteCode) Error() string { return sqliteCodeName(c) }

// The codes of SQLite that programs commonly handle.
const (
	ErrBusy                 SQLiteCode = 5
	ErrReadOnly             SQLiteCode = 8
	ErrFull                 SQLiteCode = 13
	ErrTooBig               SQLiteCode = 18
	ErrConstraint           SQLiteCode = 19
	ErrConstraintCheck      SQLiteCode = 275
	ErrConstraintForeignKey SQLiteCode = 787
	ErrConstraintNotNull    SQLiteCode = 1299
	ErrConstraintPrimaryKey SQLiteCode = 1555
	ErrConstraintUnique     SQLiteCode = 2067
)
