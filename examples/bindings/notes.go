// A member of a cluster in Go:   go run notes.go DIR ADDRESS ADDRESS,ADDRESS,ADDRESS
// It stores each line of its input as a note. The line "list" prints all notes.
package main

/*
#cgo CFLAGS: -I${SRCDIR}/../../include
#cgo LDFLAGS: -ldl
#include <dlfcn.h>
#include <stdlib.h>
#include <dqlitepy.h>

// cgo cannot call a function pointer. A program that links with -ldqlitepy needs none of these wrappers.
#define CALL(name, ...) ((__typeof__(&dqlitepy_##name))dlsym(library, "dqlitepy_" #name))(__VA_ARGS__)
#define TEXT(text) _GoStringPtr(text), _GoStringLen(text)
typedef dqlitepy_handle handle;
static void *library;

static char *load(void) { return (library = dlopen(getenv("DQLITEPY_LIBRARY") ?: "libdqlitepy.so.0", RTLD_NOW)) ? NULL : dlerror(); }
static char *last_error(handle any) { return any ? CALL(handle_last_error, any) : CALL(last_error); }
static void release(char *text) { CALL(free, text); }
static int create(char *dir, char *address, char *cluster, handle *out) {
	return CALL(node_create_with_cluster, CALL(generate_node_id, address), address, dir, cluster, out);
}
static int start(handle node) { return CALL(node_start, node); }
static void destroy(handle node) { CALL(node_destroy, node); }
static int open_notes(handle node, handle *out) { return CALL(session_open, node, "notes.db", out); }
static int exec(handle session, _GoString_ sql) { return CALL(session_exec, session, TEXT(sql), NULL, NULL); }
static int query(handle session, _GoString_ sql, handle *out) { return CALL(session_query, session, TEXT(sql), out); }
static int prepare(handle session, _GoString_ sql, handle *out) { return CALL(session_prepare, session, TEXT(sql), out, NULL); }
static int close_session(handle session) { return CALL(session_close, session); }
static int bind_text(handle statement, int at, _GoString_ text) { return CALL(statement_bind_text, statement, at, TEXT(text)); }
static int run(handle statement) { return CALL(statement_exec, statement, NULL, NULL); }
static int finalize(handle statement) { return CALL(statement_finalize, statement); }
static int step(handle rows) { return CALL(rows_step, rows); }
static int column(handle rows, int at, const char **text, uint64_t *size) { return CALL(rows_column_text, rows, at, text, size); }
static int close_rows(handle rows) { return CALL(rows_close, rows); }
*/
import "C"

import (
	"bufio"
	"fmt"
	"log"
	"math"
	"os"
	"runtime"
)

// check asks the handle for the message, because a goroutine can move to another thread between two calls.
func check(handle C.handle, code C.int) C.int {
	if code != C.DQLITEPY_OK && code != C.DQLITEPY_ROW && code != C.DQLITEPY_DONE {
		text := C.last_error(handle)
		message := C.GoString(text)
		C.release(text)
		log.Fatalf("code %d: %s", code, message)
	}
	return code
}

// create has no handle to ask yet, so it stays on one thread. It runs once, and does not free its three C strings.
func create(dir, address, cluster string) (node C.handle) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if message := C.load(); message != nil {
		log.Fatal(C.GoString(message))
	}
	check(0, C.create(C.CString(dir), C.CString(address), C.CString(cluster), &node))
	return node
}

func list(session C.handle) {
	var rows C.handle
	check(session, C.query(session, "SELECT text FROM note ORDER BY rowid", &rows))
	defer C.close_rows(rows)
	for check(rows, C.step(rows)) == C.DQLITEPY_ROW {
		var text *C.char
		var size C.uint64_t
		check(rows, C.column(rows, 0, &text, &size))
		fmt.Println(C.GoStringN(text, C.int(size)))
	}
}

func main() {
	node := create(os.Args[1], os.Args[2], os.Args[3])
	defer C.destroy(node)
	check(node, C.start(node))
	var session, insert C.handle
	check(node, C.open_notes(node, &session))
	defer C.close_session(session)
	check(session, C.exec(session, "CREATE TABLE IF NOT EXISTS note (text)"))
	check(session, C.prepare(session, "INSERT INTO note VALUES (?)", &insert))
	defer C.finalize(insert)
	fmt.Println("ok")
	input := bufio.NewScanner(os.Stdin)
	input.Buffer(nil, math.MaxInt)
	for input.Scan() {
		if line := input.Text(); line == "list" {
			list(session)
		} else {
			check(insert, C.bind_text(insert, 1, line))
			check(insert, C.run(insert))
		}
		fmt.Println("ok")
	}
}
