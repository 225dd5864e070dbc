// Built with notes.go, this answers each line on its own goroutine, and under constant garbage collection.
// Each collection prints a dot to stderr.
package main

// #include <dqlitepy.h>
import "C"

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"os"
	"runtime"
	"runtime/pprof"
	"strings"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func init() {
	var db C.dqlitepy_handle
	must(check(func() C.int { return C.dqlitepy_open(C.CString(os.Args[1]), &db) }))
	must(pprof.StartCPUProfile(io.Discard)) // its signals also reach threads that are inside the library
	go func() {
		for {
			runtime.GC()
			print(".")
		}
	}()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		go func(line string) {
			texts, err := answer(db, line)
			must(err)
			fmt.Println(strings.Join(texts, " "))
		}(input.Text())
	}
	must(check(func() C.int { return C.dqlitepy_shutdown() }))
	os.Exit(0)
}
