// Built with notes.go, this checks its values and its failed transactions, and prints "ok".
package main

// #include <dqlitepy.h>
import "C"

import (
	"fmt"
	"log"
	"os"
	"reflect"
)

func equal(found, expected any) {
	if !reflect.DeepEqual(found, expected) {
		log.Fatalf("%#v is not %#v", found, expected)
	}
}

func init() {
	var db C.dqlitepy_handle
	equal(check(func() C.int { return C.dqlitepy_open(C.CString(os.Args[1]), &db) }), nil)
	values := []any{nil, int64(1<<63 - 1), 1.5, "größe", "", []byte{0, 255}, []byte{}}
	rows, _ := run(db, "SELECT ?, ?, ?, ?, ?, ?, ?", values...)
	equal(rows, [][]any{values})
	run(db, "CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK)")
	insert := func(all ...int) error {
		for _, a := range all {
			run(db, "INSERT INTO t VALUES (?)", a)
		}
		return nil
	}
	equal(transaction(db, func() error { return insert(1, 1, 2) }) == nil, false)
	func() {
		defer func() { equal(recover(), "failed") }()
		transaction(db, func() error { insert(1); panic("failed") })
	}()
	equal(transaction(db, func() error { return insert(3) }), nil)
	rows, _ = run(db, "SELECT count(*), sum(a) FROM t")
	equal(rows, [][]any{{int64(1), int64(3)}})
	fmt.Println("ok")
}
