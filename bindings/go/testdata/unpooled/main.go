// Command unpooled takes a URI. It runs each line of its input on a new connection, and prints the error or <nil>.
package main

import (
	"bufio"
	"database/sql"
	"fmt"
	"log"
	"os"

	_ "dqlitepy"
)

func main() {
	db, err := sql.Open("dqlitepy", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	db.SetMaxIdleConns(0)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		_, err := db.Exec(lines.Text())
		fmt.Println(err)
	}
}
