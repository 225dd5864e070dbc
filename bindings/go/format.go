// This file writes requests and reads answers (docs/reference/requests.md).

package dqlitepy

import (
	"database/sql/driver"
	"encoding/binary"
	"fmt"
	"math"
	"time"
)

// markName precedes the name of a named value.
const markName = 0

func appendEntry(request []byte, query string, args []driver.NamedValue) ([]byte, error) {
	start := len(request)
	request = appendString(request, query)
	request = binary.LittleEndian.AppendUint32(request, uint32(len(args)))
	for _, arg := range args {
		if arg.Name != "" {
			request = appendString(append(request, markName), arg.Name)
		}
		switch value := arg.Value.(type) {
		case nil:
			request = append(request, typeNull)
		case int64:
			request = appendWord(request, typeInteger, uint64(value))
		case bool:
			word := uint64(0)
			if value {
				word = 1
			}
			request = appendWord(request, typeInteger, word)
		case float64:
			request = appendWord(request, typeFloat, math.Float64bits(value))
		case string:
			request = appendString(append(request, typeText), value)
		case time.Time:
			request = appendString(append(request, typeText), value.Format(storedLayout))
		case []byte:
			if value == nil {
				request = append(request, typeNull)
			} else {
				request = appendString(append(request, typeBlob), value)
			}
		default:
			return nil, &Error{Code: ErrInvalid, Message: fmt.Sprintf("SQL cannot store a %T", value)}
		}
	}
	// Sizes are written as 32 bits, so a longer entry would have a truncated size.
	if uint64(len(request)-start) > math.MaxUint32 {
		return nil, &Error{Code: 1000 + Code(ErrTooBig), SQLiteCode: ErrTooBig, Message: "the statement and its values exceed 4 GiB"}
	}
	return request, nil
}

func appendWord(request []byte, kind byte, word uint64) []byte {
	return binary.LittleEndian.AppendUint64(append(request, kind), word)
}

func appendString[T string | []byte](request []byte, content T) []byte {
	return append(binary.LittleEndian.AppendUint32(request, uint32(len(content))), content...)
}

// An answer holds the bytes that are still unread.
type answer struct{ rest []byte }

type changes struct{ lastInsertID, rowsAffected int64 }

func (c changes) LastInsertId() (int64, error) { return c.lastInsertID, nil }
func (c changes) RowsAffected() (int64, error) { return c.rowsAffected, nil }

type head struct {
	changes
	rows  uint64
	names []string
	// The columns' declared types, which borrow from the answer.
	types [][]byte
}

// head reads a result up to its first value.
func (a *answer) head() head {
	const flagCounted = 1
	found := head{changes: changes{int64(a.word()), int64(a.word())}, rows: a.word()}
	columns, flags := a.size(), a.size()
	if flags&flagCounted == 0 {
		found.rowsAffected = -1
	}
	found.names, found.types = make([]string, columns), make([][]byte, columns)
	for i := range found.names {
		found.names[i] = string(a.bytes())
		found.types[i] = a.bytes()
	}
	return found
}

// value returns a blob without copying it, because each answer has its own memory.
func (a *answer) value(declaredType []byte) any {
	kind := a.rest[0]
	a.rest = a.rest[1:]
	switch kind {
	case typeInteger:
		return int64(a.word())
	case typeFloat:
		return math.Float64frombits(a.word())
	case typeText:
		if isLongTimeType(declaredType) {
			return timeOfText(string(a.bytes()))
		}
		return string(a.bytes())
	case typeBlob:
		return a.bytes()
	case typeBoolean:
		return a.word() != 0
	case typeUnixTime:
		return timeOfNumber(int64(a.word()))
	case typeTimeText:
		return timeOfText(string(a.bytes()))
	}
	return nil
}

func (a *answer) word() uint64 {
	word := binary.LittleEndian.Uint64(a.rest)
	a.rest = a.rest[8:]
	return word
}

func (a *answer) size() uint32 {
	size := binary.LittleEndian.Uint32(a.rest)
	a.rest = a.rest[4:]
	return size
}

func (a *answer) bytes() []byte {
	size := a.size()
	content := a.rest[:size:size]
	a.rest = a.rest[size:]
	return content
}
