// Times queries through database/sql:   queries DRIVER URI
// For each line "COUNT QUERY" of its input it runs a round, and answers with a line.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"

	_ "dqlitepy"

	_ "github.com/mattn/go-sqlite3"
)

const fill = `
CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, price REAL);
WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) INSERT INTO t SELECT i, 'the name ' || i, i / 8.0 FROM n`

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	db := must(sql.Open(os.Args[1], os.Args[2]))
	must(db.Exec(fill))
	const byKey = "SELECT id, name, price FROM t WHERE id = ?"
	prepared := must(db.Prepare(byKey))
	cancellable, cancel := context.WithCancel(context.Background())
	defer cancel()
	queries := map[string]func(key int) (*sql.Rows, error){
		"key":      func(key int) (*sql.Rows, error) { return db.Query(byKey, key) },
		"prepared": func(key int) (*sql.Rows, error) { return prepared.Query(key) },
		"context":  func(key int) (*sql.Rows, error) { return db.QueryContext(cancellable, byKey, key) },
		"rows":     func(int) (*sql.Rows, error) { return db.Query("SELECT id, name, price FROM t") },
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); fmt.Println() {
		var count, id int
		var query, name string
		var price float64
		must(fmt.Sscan(input.Text(), &count, &query))
		for i := 0; i < count; i++ {
			rows := must(queries[query](1 + i%1000))
			for rows.Next() {
				must(0, rows.Scan(&id, &name, &price))
			}
			must(0, rows.Err())
		}
	}
}
