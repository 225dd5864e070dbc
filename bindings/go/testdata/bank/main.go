// A host for tests/support/banks.py, written with GORM.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"

	"dqlitepy"

	"github.com/jinzhu/gorm"
)

type Account struct {
	ID      int
	Number  int `gorm:"unique_index"`
	Balance int
}

type Transfer struct {
	gorm.Model
	K                      string
	Source, Target, Amount int
}

type NotedTransfer struct {
	Transfer
	Note string
}

func (NotedTransfer) TableName() string { return "transfers" }

func withGORM(connection gorm.SQLCommon, work func(*gorm.DB) error) error {
	orm, err := gorm.Open("sqlite3", connection)
	if err != nil {
		return err
	}
	err = work(orm.LogMode(false))
	if all, isList := err.(gorm.Errors); isList {
		return all[0]
	}
	return err
}

func transact(db *sql.DB, work func(*gorm.DB) error) error {
	return dqlitepy.RunTransaction(context.Background(), db, func(tx *sql.Tx) error { return withGORM(tx, work) })
}

func migrate(orm *gorm.DB, step string) error {
	if step == "2" {
		return orm.AutoMigrate(&NotedTransfer{}).Error
	}
	err := orm.AutoMigrate(&Account{}, &Transfer{}).Error
	for number := 0; number < 10 && err == nil; number++ {
		err = orm.Where("number = ?", number).Attrs(Account{Number: number, Balance: 100}).FirstOrCreate(&Account{}).Error
	}
	return err
}

func change(orm *gorm.DB, number, amount int) error {
	var account Account
	if err := orm.First(&account, "number = ?", number).Error; err != nil {
		return err
	}
	account.Balance += amount
	return orm.Save(&account).Error
}

func transfer(db *sql.DB, words []string, pause func()) (attempts int, err error) {
	var wanted Transfer
	if _, err := fmt.Sscan(strings.Join(words, " "), &wanted.K, &wanted.Source, &wanted.Target, &wanted.Amount); err != nil {
		return 0, err
	}
	err = transact(db, func(orm *gorm.DB) error {
		attempts++
		if err := change(orm, wanted.Source, -wanted.Amount); err != nil {
			return err
		}
		if err := change(orm, wanted.Target, wanted.Amount); err != nil {
			return err
		}
		if attempts == 1 {
			pause()
		}
		row := wanted
		return orm.Create(&row).Error
	})
	return attempts, err
}

var paused sync.Map

func answer(db *sql.DB, id, verb string, words []string) (value int, err error) {
	switch verb {
	case "migrate":
		return 0, transact(db, func(orm *gorm.DB) error { return migrate(orm, words[0]) })
	case "total":
		err = withGORM(db, func(orm *gorm.DB) error { return orm.Model(&Account{}).Select("sum(balance)").Row().Scan(&value) })
		return value, err
	case "hold":
		return transfer(db, words, func() {
			resumed := make(chan struct{})
			paused.Store(id, resumed)
			fmt.Println(id, "inside")
			<-resumed
		})
	}
	return transfer(db, words, func() {})
}

func serve(db *sql.DB, words []string) {
	if words[1] == "continue" {
		resumed, _ := paused.LoadAndDelete(words[0])
		close(resumed.(chan struct{}))
		return
	}
	value, err := answer(db, words[0], words[1], words[2:])
	var failure *dqlitepy.Error
	switch {
	case err == nil:
		fmt.Println(words[0], "ok", value)
	case errors.As(err, &failure):
		fmt.Println(words[0], "failed", int(failure.Code), strings.ReplaceAll(err.Error(), "\n", " "))
	default:
		log.Fatal(err)
	}
}

func main() {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	db, err := sql.Open("dqlitepy", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		defer stop()
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			go serve(db, strings.Fields(input.Text()))
		}
	}()
	<-running.Done()
	if err := dqlitepy.Shutdown(); err != nil {
		log.Fatal(err)
	}
}
