// A member of a cluster in Go:   go build notes.go && ./notes 'file:notes.db?dir=data&address=127.0.0.1:9001'
// It stores the words of each input line in one transaction. The line "list" prints all of them.
package main

// #cgo LDFLAGS: -ldqlitepy
// #include <stdlib.h>
// #include <dqlitepy.h>
import "C"

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"math"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"unsafe"
)

// check keeps the goroutine on one thread during the calls, because an error's message belongs to that thread.
func check(calls func() C.int) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if code := calls(); code != C.DQLITEPY_OK && code != C.DQLITEPY_DONE {
		message := C.dqlitepy_last_error()
		defer C.dqlitepy_free(unsafe.Pointer(message))
		return fmt.Errorf("code %d: %s", code, C.GoString(message))
	}
	return nil
}

// run runs one statement with texts for its parameters, and returns the texts in its first column.
func run(db C.dqlitepy_handle, sql string, texts ...string) (result []string, err error) {
	statement, values := C.CString(sql), make([]C.dqlitepy_value, len(texts)+1) // one more, so that values[0] exists
	defer C.free(unsafe.Pointer(statement))
	for i, text := range texts { // cgo forbids pointers to Go's memory inside an argument
		values[i] = C.dqlitepy_value{_type: C.DQLITEPY_TEXT, data: C.CBytes([]byte(text)), size: C.uint64_t(len(text))}
		defer C.free(values[i].data)
	}
	rows, size := C.dqlitepy_handle(0), C.uint64_t(0)
	var text *C.char // borrowed, and without a NUL
	err = check(func() C.int {
		code := C.dqlitepy_session_query_values(db, statement, -1, &values[0], C.uint64_t(len(texts)), &rows)
		for code == C.DQLITEPY_OK {
			if code = C.dqlitepy_rows_step(rows); code == C.DQLITEPY_ROW {
				code = C.dqlitepy_rows_column_text(rows, 0, &text, &size)
				result = append(result, C.GoStringN(text, C.int(size)))
			}
		}
		return code
	})
	C.dqlitepy_rows_close(rows)
	return result, err
}

// store commits all words or none. After DQLITEPY_UNKNOWN they may be committed, so look before you repeat it.
func store(db C.dqlitepy_handle, words []string) error {
	if _, err := run(db, "BEGIN IMMEDIATE"); err != nil {
		return err
	}
	defer C.dqlitepy_session_rollback(db) // changes nothing after a commit
	for _, word := range words {
		if _, err := run(db, "INSERT INTO note VALUES (?)", word); err != nil {
			return err
		}
	}
	_, err := run(db, "COMMIT")
	return err
}

// A session has one transaction, so goroutines that share it take turns.
var sessionLock sync.Mutex

func answer(db C.dqlitepy_handle, line string) ([]string, error) {
	sessionLock.Lock()
	defer sessionLock.Unlock()
	// Not at the start, when other hosts may still be down.
	if _, err := run(db, "CREATE TABLE IF NOT EXISTS note (text TEXT NOT NULL)"); err != nil {
		return nil, err
	}
	if line == "list" {
		return run(db, "SELECT text FROM note ORDER BY rowid")
	}
	return []string{"ok"}, store(db, strings.Fields(line))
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
	sessionLock.Lock()
	C.dqlitepy_session_close(db)
	// A leader hands over first. Go runs none of C's exit handlers, so only this call does that.
	if err := check(func() C.int { return C.dqlitepy_shutdown() }); err != nil {
		log.Fatal(err)
	}
}
