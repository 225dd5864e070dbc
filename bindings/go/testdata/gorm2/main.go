// Changes a table with GORM 2 beside two readers, and prints what has become of its children.
//
//	gorm2 FOLDER ROUNDS
package main

import (
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"dqlitepy"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

type Parent struct {
	ID       uint
	Name     string
	Born     time.Time `gorm:"type:timestamp with time zone"`
	Children []Child   `gorm:"constraint:OnDelete:CASCADE"`
}

type Child struct{ ID, ParentID uint }

// GORM switches foreign keys off to alter a column, but not to add a constraint.
type (
	Altered struct {
		Name string `gorm:"not null;default:nobody"`
	}
	Unique struct {
		Name string `gorm:"unique"`
	}
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func migrate(uri string, setup []string, models ...any) {
	pool := sql.OpenDB(must(dqlitepy.NewConnector(uri, setup...)))
	defer pool.Close()
	db := must(gorm.Open(sqlite.Dialector{Conn: pool}, &gorm.Config{TranslateError: true, Logger: logger.Discard}))
	must(0, db.Migrator().DropTable(&Parent{}, &Child{}))
	must(0, db.AutoMigrate(&Parent{}, &Child{}))
	born := time.Now()
	must(0, db.Create(&Parent{Name: "Ada", Born: born, Children: make([]Child, 2)}).Error)

	var isDone atomic.Bool
	var readers sync.WaitGroup
	for i := 0; i < 2; i++ {
		readers.Add(1)
		go func() {
			defer readers.Done()
			for !isDone.Load() {
				must(0, db.First(new(Parent)).Error)
			}
		}()
	}
	schema := func() (text string) {
		must(0, pool.QueryRow("SELECT sql FROM sqlite_master WHERE name = 'parents'").Scan(&text))
		return text
	}
	for _, model := range models {
		before := schema()
		must(0, db.Table("parents").AutoMigrate(model))
		if schema() == before {
			log.Fatalf("%T has rebuilt nothing", model)
		}
	}
	isDone.Store(true)
	readers.Wait()

	var found Parent
	must(0, db.Preload("Children").First(&found).Error)
	fmt.Println(len(found.Children), found.Born.Equal(born),
		errors.Is(db.Create(&Child{ParentID: 9}).Error, gorm.ErrForeignKeyViolated),
		errors.Is(db.Create(&Parent{ID: found.ID}).Error, gorm.ErrDuplicatedKey))
}

func main() {
	uri := "file:app.db?address=127.0.0.1:0&dir=" + os.Args[1]
	// This pool keeps the node running.
	defer must(sql.Open("dqlitepy", uri)).Close()
	for round := must(strconv.Atoi(os.Args[2])); round > 0; round-- {
		migrate(uri, nil, &Altered{}, &Unique{})
		migrate(uri, []string{"PRAGMA foreign_keys = ON"}, &Altered{}, &Unique{})
	}
}
