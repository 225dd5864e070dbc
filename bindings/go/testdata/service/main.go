// A service with a leased job and a watcher, for test_a_service_outlives_its_leaders. It prints one line for each event.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"dqlitepy"
)

const leaseLength = 3 * time.Second

// tick appends a row by a read and a write in two transactions, so only the fence keeps two holders apart.
func tick(lease *dqlitepy.Lease) error {
	var last int
	if err := lease.DB.QueryRow("SELECT coalesce(max(n), 0) FROM tick").Scan(&last); err != nil {
		return err
	}
	time.Sleep(20 * time.Millisecond)
	if _, err := lease.DB.Exec("INSERT INTO tick VALUES (?, ?)", last+1, lease.Number); err != nil {
		return err
	}
	fmt.Println("tick", last+1, lease.Number)
	return nil
}

// work ignores the lease's context, as a job would that has frozen after its check.
func work(running context.Context, db *sql.DB) error {
	lease, err := dqlitepy.HoldLease(running, db, "ticker", leaseLength)
	if err != nil {
		return err
	}
	defer lease.Release()
	for err == nil && running.Err() == nil {
		err = tick(lease)
	}
	if errors.Is(err, dqlitepy.ErrLeaseLost) {
		fmt.Println("fenced", lease.Number)
		return nil
	}
	return err
}

func watch(running context.Context, db *sql.DB) {
	query := dqlitepy.Statement{SQL: "SELECT count(*), coalesce(max(n), 0) FROM tick"}
	err := dqlitepy.Watch(running, db, query, func(result dqlitepy.Result) error {
		fmt.Println("saw", result.Rows[0][0], result.Rows[0][1])
		return nil
	})
	if running.Err() == nil {
		fmt.Printf("failed %q\n", err)
	}
}

func main() {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	db, err := sql.Open("dqlitepy", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	if err := dqlitepy.Ready(running, db); err != nil {
		log.Fatal(err)
	}
	if _, err := db.Exec("CREATE TABLE IF NOT EXISTS tick (n, lease)"); err != nil {
		log.Fatal(err)
	}
	go watch(running, db)
	fmt.Println("ready")
	for running.Err() == nil {
		if err := work(running, db); err != nil && running.Err() == nil {
			fmt.Printf("failed %q\n", err)
		}
	}
	if err := dqlitepy.Shutdown(); err != nil {
		log.Fatal(err)
	}
}
