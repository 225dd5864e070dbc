// Command reads takes a URI and a count. It reads one row so many times, and prints the sum of its values.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"os"
	"strconv"

	_ "dqlitepy"
)

func main() {
	count, err := strconv.Atoi(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	db, err := sql.Open("dqlitepy", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	sum := 0
	for at := 0; at < count; at++ {
		var n int
		if err := db.QueryRow("SELECT n FROM t WHERE id = ?", 1).Scan(&n); err != nil {
			log.Fatal(err)
		}
		sum += n
	}
	fmt.Println(sum)
}
