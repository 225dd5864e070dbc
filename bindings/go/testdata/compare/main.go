// Runs the same random calls with this driver and with go-sqlite3, and compares values and errors.
//
//	compare FOLDER SEED STEPS
package main

import (
	"database/sql"
	"errors"
	"fmt"
	"log"
	"math"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"time"

	"dqlitepy"

	"github.com/mattn/go-sqlite3"
)

const schema = `
CREATE TABLE parent (id INTEGER PRIMARY KEY);
INSERT INTO parent VALUES (1), (2);
CREATE TABLE t (
	id INTEGER PRIMARY KEY, i INT CHECK (i IS NOT 13), r REAL, s VARCHAR(20), b BLOB, n DECIMAL(5, 2), untyped,
	at DATETIME, day DATE, stamp timestamp, flag BOOLEAN, code TEXT NOT NULL DEFAULT '', one INTEGER UNIQUE, parent INT REFERENCES parent
)`

var (
	columns     = strings.Fields("id i r s b n untyped at day stamp flag code one parent")
	timeColumns = map[string]bool{"at": true, "day": true, "stamp": true}
	dice        *rand.Rand
)

func pick[T any](all ...T) T { return all[dice.Intn(len(all))] }

func anyTime() time.Time {
	zone := pick(time.UTC, time.FixedZone("", 19800), time.FixedZone("", -3*3600))
	return time.Unix(dice.Int63n(1<<33)-1<<32, pick(0, 5e8, dice.Int63n(1e9))).In(zone)
}

func timeValue() any {
	layout := pick(append([]string{time.RFC3339, time.RFC3339Nano}, sqlite3.SQLiteTimestampFormats...)...)
	numbers := pick(0, -1, 1e12, 1e12+1, -1e12-1, anyTime().Unix(), anyTime().UnixMilli())
	return pick[any](nil, "", time.Time{}, anyTime(), anyTime().Format(layout), numbers, 2460000.5, []byte("x"), sql.NullTime{})
}

func valueFor(column string) any {
	if timeColumns[column] {
		return timeValue()
	}
	if column == "flag" {
		// go-sqlite3 takes a negative number for false.
		return pick[any](nil, true, false, 2, int64(math.MaxInt64), 1.5, "", "yes", []byte{1})
	}
	if column == "id" {
		return pick[any](nil, dice.Intn(60), "text")
	}
	bytes := make([]byte, pick(1, 7, 8, 300, 20000))
	dice.Read(bytes)
	return pick[any](
		nil, true, false, 1, 2, 13, -1, int8(-7), uint32(math.MaxUint32), uint64(math.MaxUint64), int64(math.MinInt64), int64(math.MaxInt64),
		dice.Int63(), 1.5, float32(0.25), 2.0, math.Inf(-1), math.NaN(), "", "12", "größe 🙂", "'; --", "\xff\xfe", strings.Repeat("long", 9000),
		[]byte(nil), []byte{}, bytes, anyTime(), (*string)(nil), sql.NullString{String: "set", Valid: true}, struct{}{},
	)
}

// Both *sql.DB and *sql.Tx.
type runner interface {
	Exec(string, ...any) (sql.Result, error)
	Query(string, ...any) (*sql.Rows, error)
	QueryRow(string, ...any) *sql.Row
}

// A call runs SQL, and returns a description of the outcome.
type call func(runner) string

func describe(err error) string {
	var ours *dqlitepy.Error
	var theirs sqlite3.Error
	switch {
	case errors.As(err, &ours):
		return fmt.Sprintf("error %d", int(ours.SQLiteCode))
	case errors.As(err, &theirs):
		return fmt.Sprintf("error %d", int(theirs.ExtendedCode))
	}
	return fmt.Sprint("error ", err)
}

func show(value any) string {
	if at, isTime := value.(time.Time); isTime {
		return "time " + at.Format(time.RFC3339Nano+" MST")
	}
	return fmt.Sprintf("%T %#v", value, value)
}

func exec(query string, args ...any) call {
	return func(db runner) string {
		result, err := db.Exec(query, args...)
		if err != nil {
			return describe(err)
		}
		id, _ := result.LastInsertId()
		count, _ := result.RowsAffected()
		// After a statement that inserts nothing, go-sqlite3 repeats the id of an earlier INSERT.
		if !strings.HasPrefix(query, "INSERT") || count == 0 {
			id = 0
		}
		return fmt.Sprint("changes ", id, count)
	}
}

func query(text string, args ...any) call {
	return func(db runner) string {
		rows, err := db.Query(text, args...)
		if err != nil {
			return describe(err)
		}
		defer rows.Close()
		found := []string{"rows"}
		types, _ := rows.ColumnTypes()
		values := make([]any, len(types))
		for i, column := range types {
			values[i] = new(any)
			// Without a declared type go-sqlite3 gives a pointer's type.
			found = append(found, column.Name(), strings.ToUpper(column.DatabaseTypeName()), strings.Trim(column.ScanType().String(), "*"))
		}
		for rows.Next() {
			if err := rows.Scan(values...); err != nil {
				return describe(err)
			}
			for _, value := range values {
				found = append(found, show(*value.(*any)))
			}
		}
		if rows.Err() != nil {
			return describe(rows.Err())
		}
		return strings.Join(found, "\n")
	}
}

func scan[T any](text string) call {
	return func(db runner) string {
		var value T
		if err := db.QueryRow(text).Scan(&value); err != nil {
			return describe(err)
		}
		return "scanned " + show(value)
	}
}

func anyCall() (string, call) {
	first, second, row := pick(columns[1:]...), pick(columns...), dice.Intn(60)
	one, other, prefix := valueFor(first), valueFor(second), pick(":", "@", "$")
	var text string
	var chosen call
	switch dice.Intn(10) {
	case 0, 1:
		text = fmt.Sprintf("INSERT %s INTO t (%s, %s) VALUES (?, ?)", pick("", "OR IGNORE", "OR REPLACE"), first, second)
		chosen = exec(text, one, other)
	case 2:
		text = fmt.Sprintf("INSERT INTO t (%s, %s) VALUES (?2, ?1) RETURNING id, +%[1]s", first, second)
		chosen = query(text, other, one)
	case 3:
		text = fmt.Sprintf("UPDATE t SET %s = %sv WHERE id %% 3 = %[2]sn OR id = %[2]sn", first, prefix)
		chosen = exec(text, sql.Named("n", row%4), sql.Named("v", one))
	case 4:
		text = fmt.Sprintf("DELETE FROM t WHERE id > 60; UPDATE t SET %s = ? WHERE id = ?; DELETE FROM t WHERE id = ?", first)
		chosen = exec(text, one, row, dice.Intn(60))
	case 5:
		// The versions of SQLite write a float with different numbers of digits.
		text = fmt.Sprintf("SELECT *, typeof(%s), hex(iif(typeof(%[1]s) = 'real', 0, %[1]s)) FROM t WHERE id >= ? ORDER BY id", first)
		chosen = query(text, row)
	case 6:
		text = "SELECT ?, typeof(?1), ?"
		chosen = query(text, one, other)
	case 7:
		text = pick("SELECT nothing FROM t", "SELEC 1", "SELECT abs(-9223372036854775807 - 1)", "SELECT * FROM missing")
		chosen = query(text)
	default:
		text = fmt.Sprintf("SELECT %s FROM t WHERE id >= %d ORDER BY %[1]s IS NULL, id", first, row)
		kinds := pick(scan[string], scan[int64], scan[float64], scan[bool], scan[[]byte], scan[time.Time], scan[sql.NullString])
		chosen = kinds(text)
	}
	return fmt.Sprintf("%s with %.80s and %.80s", text, show(one), show(other)), chosen
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	seed, steps := must(strconv.ParseInt(os.Args[2], 10, 64)), must(strconv.Atoi(os.Args[3]))
	dice = rand.New(rand.NewSource(seed))
	databases := [2]*sql.DB{
		must(sql.Open("dqlitepy", "file:app.db?address=127.0.0.1:0&dir="+os.Args[1]+"/data")),
		must(sql.Open("sqlite3", "file:"+os.Args[1]+"/plain.db?_foreign_keys=on&_synchronous=off")),
	}
	var open [2]*sql.Tx
	for _, db := range databases {
		must(db.Exec(schema))
	}
	seen := map[string]bool{}
	for step := 0; step < steps; step++ {
		what, chosen := anyCall()
		toggles, ending := dice.Intn(8) == 0, pick((*sql.Tx).Commit, (*sql.Tx).Commit, (*sql.Tx).Rollback)
		var outcomes [2]string
		for side, db := range databases {
			if open[side] == nil {
				outcomes[side] = chosen(db)
			} else {
				outcomes[side] = chosen(open[side])
			}
			if toggles && open[side] == nil {
				open[side] = must(db.Begin())
			} else if toggles {
				must(0, ending(open[side]))
				open[side] = nil
			}
		}
		ours, theirs := strings.Split(outcomes[0]+"\n(end)", "\n"), strings.Split(outcomes[1]+"\n(end)", "\n")
		for i := range ours {
			if ours[i] != theirs[i] {
				log.Fatalf("seed %d, step %d: %s\nline %d: %.300s\ngo-sqlite3: %.300s", seed, step, what, i, ours[i], theirs[i])
			}
		}
		if words := strings.Fields(outcomes[0]); words[0] == "error" {
			seen[words[1]] = true
		}
	}
	for code := range seen {
		fmt.Println(code)
	}
}
