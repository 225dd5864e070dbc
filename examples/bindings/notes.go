// A member of a cluster in Go:   go build notes.go && ./notes 'file:notes.db?dir=data&address=127.0.0.1:9001'
// It stores the words of each input line in one transaction. The line "list" prints all of them.
// To use database/sql instead, see docs/using/recipes.md#go.
package main

// #cgo LDFLAGS: -ldqlitepy
// #include <stdlib.h>
// #include <dqlitepy.h>
// int runWork(void *data, dqlitepy_handle db);
import "C"

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"os/signal"
	"runtime"
	"runtime/cgo"
	"strings"
	"syscall"
	"unsafe"
)

type failure struct {
	code    C.int
	message string
}

func (f failure) Error() string { return fmt.Sprintf("code %d: %s", f.code, f.message) }

// check keeps the goroutine on one thread during the calls, because an error's message belongs to that thread.
func check(calls func() C.int) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if code := calls(); code != C.DQLITEPY_OK && code != C.DQLITEPY_DONE {
		message := C.dqlitepy_last_error()
		defer C.dqlitepy_free(unsafe.Pointer(message))
		return failure{code, C.GoString(message)}
	}
	return nil
}

// encode copies bytes to C's memory, because cgo forbids pointers to Go's memory inside an argument.
func encode(value any) (C.dqlitepy_value, error) {
	switch it := value.(type) {
	case nil:
		return C.dqlitepy_value{_type: C.DQLITEPY_NULL}, nil
	case int:
		return encode(int64(it))
	case int64:
		return C.dqlitepy_value{_type: C.DQLITEPY_INTEGER, integer: C.int64_t(it)}, nil
	case float64:
		return C.dqlitepy_value{_type: C.DQLITEPY_FLOAT, real: C.double(it)}, nil
	case string:
		return C.dqlitepy_value{_type: C.DQLITEPY_TEXT, data: C.CBytes([]byte(it)), size: C.uint64_t(len(it))}, nil
	case []byte:
		return C.dqlitepy_value{_type: C.DQLITEPY_BLOB, data: C.CBytes(it), size: C.uint64_t(len(it))}, nil
	}
	return C.dqlitepy_value{}, fmt.Errorf("SQL cannot store a %T", value)
}

// decode copies bytes, which the library only lends.
func decode(value C.dqlitepy_value) any {
	switch value._type {
	case C.DQLITEPY_NULL:
		return nil
	case C.DQLITEPY_FLOAT:
		return float64(value.real)
	case C.DQLITEPY_TEXT, C.DQLITEPY_ISO8601:
		return C.GoStringN((*C.char)(value.data), C.int(value.size))
	case C.DQLITEPY_BLOB:
		return C.GoBytes(value.data, C.int(value.size))
	}
	return int64(value.integer)
}

// run runs one statement, and returns its rows. A value is nil, an int64, a float64, a string or a []byte.
func run(db C.dqlitepy_handle, sql string, values ...any) (result [][]any, err error) {
	statement, bound := C.CString(sql), make([]C.dqlitepy_value, len(values)+1) // one more, so that bound[0] exists
	defer C.free(unsafe.Pointer(statement))
	for i, value := range values {
		if bound[i], err = encode(value); err != nil {
			return nil, err
		}
		defer C.free(bound[i].data)
	}
	rows, count := C.dqlitepy_handle(0), C.int(0)
	err = check(func() C.int {
		code := C.dqlitepy_session_query_values(db, statement, -1, &bound[0], C.uint64_t(len(values)), &rows)
		if code == C.DQLITEPY_OK {
			code = C.dqlitepy_rows_column_count(rows, &count)
		}
		for columns := make([]C.dqlitepy_value, count); code == C.DQLITEPY_OK; {
			if code = C.dqlitepy_rows_step(rows); code == C.DQLITEPY_ROW {
				code = C.dqlitepy_rows_row(rows, &columns[0], C.uint64_t(count))
				row := make([]any, count)
				for i := 0; code == C.DQLITEPY_OK && i < len(row); i++ {
					row[i] = decode(columns[i])
				}
				result = append(result, row)
			}
		}
		return code
	})
	C.dqlitepy_rows_close(rows)
	return result, err
}

//export runWork
func runWork(data unsafe.Pointer, db C.dqlitepy_handle) C.int {
	return (*cgo.Handle)(data).Value().(func() C.int)()
}

// transaction commits all of work or nothing, while other goroutines wait for the session. It repeats work after a lost leader.
// After DQLITEPY_UNKNOWN it may be committed, so look before you repeat it.
func transaction(db C.dqlitepy_handle, work func() error) (err error) {
	var panicked any
	handle := cgo.NewHandle(func() (code C.int) {
		defer func() { panicked = recover() }() // a panic must not pass through the library
		code = -1
		if err = work(); err == nil {
			return C.DQLITEPY_OK
		}
		if cause := (failure{}); errors.As(err, &cause) {
			return cause.code
		}
		return code
	})
	defer handle.Delete()
	ended := check(func() C.int {
		return C.dqlitepy_session_run_exclusive(db, C.dqlitepy_transaction_callback(C.runWork), unsafe.Pointer(&handle))
	})
	if panicked != nil {
		panic(panicked)
	}
	if err != nil {
		return err
	}
	return ended
}

func answer(db C.dqlitepy_handle, line string) (texts []string, err error) {
	// Not at the start, when other hosts may still be down.
	if _, err := run(db, "CREATE TABLE IF NOT EXISTS note (text TEXT NOT NULL)"); err != nil {
		return nil, err
	}
	if line == "list" {
		rows, err := run(db, "SELECT text FROM note ORDER BY rowid")
		for _, row := range rows {
			texts = append(texts, fmt.Sprint(row[0]))
		}
		return texts, err
	}
	return []string{"ok"}, transaction(db, func() error {
		for _, word := range strings.Fields(line) {
			if _, err := run(db, "INSERT INTO note VALUES (?)", word); err != nil {
				return err
			}
		}
		return nil
	})
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: notes URI")
	}
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	uri, db := C.CString(os.Args[1]), C.dqlitepy_handle(0)
	defer C.free(unsafe.Pointer(uri))
	if err := check(func() C.int { return C.dqlitepy_open(uri, &db) }); err != nil {
		log.Fatal(err)
	}
	go func() {
		defer stop()
		input := bufio.NewScanner(os.Stdin)
		for input.Buffer(nil, math.MaxInt); input.Scan(); {
			if texts, err := answer(db, input.Text()); err != nil {
				fmt.Println("failed:", err) // it must not end the process, because the cluster needs its node
			} else {
				fmt.Println(strings.Join(texts, " "))
			}
		}
	}()
	<-running.Done()
	C.dqlitepy_session_close(db)
	// A leader hands over first. Go runs none of C's exit handlers, so only this call does that.
	if err := check(func() C.int { return C.dqlitepy_shutdown() }); err != nil {
		log.Fatal(err)
	}
}
