// Command refusal is the program for tests/support/lost_bases.py.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"

	"dqlitepy"
)

func main() {
	db, err := sql.Open("dqlitepy", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	input := bufio.NewScanner(os.Stdin)
	refuse := func(tx *sql.Tx) error {
		var count int
		if err := tx.QueryRow("SELECT count(*) FROM t").Scan(&count); err != nil {
			return err
		}
		fmt.Println(count)
		input.Scan()
		return fmt.Errorf("refused %d", count)
	}
	for calls := 0; calls < 2; calls++ {
		fmt.Println(dqlitepy.RunTransaction(context.Background(), db, refuse))
		input.Scan()
	}
}
