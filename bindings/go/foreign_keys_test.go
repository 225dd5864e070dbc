package dqlitepy_test

import (
	"database/sql"
	"fmt"
	"math/rand"
	"strings"
	"testing"
	"time"

	"dqlitepy"
)

const (
	keysOn, keysOff = "PRAGMA foreign_keys = ON", "PRAGMA foreign_keys = OFF"
	children        = "SELECT count(*) FROM child"
)

func family(t *testing.T, setup ...string) *sql.DB {
	db := open(t, setup...)
	must(db.Exec(`CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (p REFERENCES parent ON DELETE CASCADE);
		INSERT INTO parent VALUES (1), (2); INSERT INTO child VALUES (1), (2)`))
	return db
}

// rebuild sends the transaction of GORM 2's AutoMigrate.
func rebuild(tx *sql.Tx, filter string) error {
	defer tx.Rollback()
	for _, statement := range []string{
		"CREATE TABLE `parent__temp` (id INTEGER PRIMARY KEY)",
		"INSERT INTO `parent__temp`(id) SELECT id FROM `parent`" + filter,
		"DROP TABLE `parent`",
		"ALTER TABLE `parent__temp` RENAME TO `parent`",
	} {
		if _, err := tx.Exec(statement); err != nil {
			return err
		}
	}
	return tx.Commit()
}

func TestAutoMigrateKeepsChildrenOnAnyConnections(t *testing.T) {
	for _, setup := range [][]string{nil, {keysOn}} {
		t.Run(fmt.Sprint(setup), func(t *testing.T) {
			const size = 3
			db, dice := family(t, setup...), rand.New(rand.NewSource(1))
			db.SetMaxIdleConns(size)
			// Readers change the order of the pool's idle connections.
			shuffle := func() (enforcing int) {
				held := make([]*sql.Conn, size)
				for i := range held {
					held[i] = must(db.Conn(background))
				}
				for _, i := range dice.Perm(size) {
					var isOn int
					must(0, held[i].QueryRowContext(background, "PRAGMA foreign_keys").Scan(&isOn))
					enforcing += isOn
					must(0, held[i].Close())
				}
				return enforcing
			}
			for run := 0; run < 12; run++ {
				equal(t, one(db, "PRAGMA foreign_keys"), int64(1))
				shuffle()
				must(db.Exec(keysOff))
				shuffle()
				must(0, rebuild(must(db.Begin()), ""))
				shuffle()
				must(db.Exec(keysOn))
				equal(t, one(db, children), int64(2))
				equal(t, shuffle(), size)
			}
		})
	}
}

func TestDropTableNeitherCascadesNorLeavesOrphans(t *testing.T) {
	const script = `CREATE TABLE new (id INTEGER PRIMARY KEY); INSERT INTO new SELECT id FROM parent;
		DROP TABLE parent; ALTER TABLE new RENAME TO parent`
	byCall, bySetup := family(t), family(t, keysOn)
	byCall.SetMaxOpenConns(1)
	must(0, rebuild(must(byCall.Begin()), ""))
	must(byCall.Exec(keysOn))
	for _, db := range []*sql.DB{family(t), byCall, bySetup} {
		must(0, rebuild(must(db.Begin()), ""))
		equal(t, one(db, children), int64(2))
		must(0, dqlitepy.RunTransaction(background, db, func(tx *sql.Tx) error { return errorOf(tx.Exec(script)) }))
		must(dqlitepy.RunWhole(background, db, dqlitepy.Statement{SQL: script}))
		for _, err := range []error{
			rebuild(must(db.Begin()), " WHERE id = 1"),
			errorOf(db.Exec("DROP TABLE parent")),
			errorOf(dqlitepy.RunWhole(background, db, dqlitepy.Statement{SQL: "DROP TABLE parent"})),
		} {
			is(t, err, dqlitepy.ErrConstraintForeignKey)
			says(t, err, "DELETE the table's rows first")
		}
		equal(t, one(db, children), int64(2))
		must(db.Exec("DELETE FROM parent; DROP TABLE parent"))
		equal(t, one(db, children), int64(0))
	}
}

func TestARebuildThatForgetsItsRowsFails(t *testing.T) {
	const create = "CREATE TABLE parent (id INTEGER PRIMARY KEY)"
	const withoutKey = "CREATE TABLE new AS SELECT * FROM parent WHERE 0; DROP TABLE parent; ALTER TABLE new RENAME TO parent"
	for _, step := range []string{
		"CREATE TABLE new (id INTEGER PRIMARY KEY); DROP TABLE parent; ALTER TABLE new RENAME TO parent",
		withoutKey,
		`DROP TABLE IF EXISTS main."Parent"; ` + create,
		"DROP TABLE 'parent' /* all */; " + create,
		"PRAGMA legacy_alter_table = ON; ALTER TABLE parent RENAME TO old; " + create + "; DROP TABLE old",
	} {
		t.Run(step, func(t *testing.T) {
			db := family(t)
			is(t, errorOf(dqlitepy.RunWhole(background, db, dqlitepy.Statement{SQL: step})), dqlitepy.ErrConstraintForeignKey)
			equal(t, one(db, "SELECT count(*) FROM child JOIN parent ON p = id"), int64(2))
		})
	}
	// An OFF inside a transaction permits no orphans, neither there nor later.
	db := family(t)
	db.SetMaxOpenConns(1)
	run := func(script string) error {
		return dqlitepy.RunTransaction(background, db, func(tx *sql.Tx) error { return errorOf(tx.Exec(script)) })
	}
	is(t, run(keysOff+"; "+withoutKey+"; "+keysOn), dqlitepy.ErrConstraintForeignKey)
	must(0, run(keysOff+"; CREATE TABLE other (a)"))
	is(t, run("DROP TABLE parent; "+create), dqlitepy.ErrConstraintForeignKey)
}

func TestThePoolFollowsEachSpellingOfOffAndOn(t *testing.T) {
	db := family(t, keysOn)
	for _, off := range []string{keysOff, "SELECT 1; " + keysOff, `/* ; */ pragma main."FOREIGN_KEYS"(0)`} {
		other := must(db.Conn(background))
		must(other.ExecContext(background, off))
		must(db.Exec("PRAGMA foreign_key_check; SELECT ';" + keysOn + "' -- ;" + keysOn))
		must(db.Exec("DROP TABLE parent; -- its children stay"))
		must(db.Exec("CREATE TABLE parent (id INTEGER PRIMARY KEY); INSERT INTO parent VALUES (1), (2); " + keysOn))
		must(0, other.Close())
		equal(t, one(db, "PRAGMA foreign_keys"), int64(1))
		equal(t, one(db, children), int64(2))
	}
}

func TestAWriteBeforeTheOnIsLogged(t *testing.T) {
	warnings := make(chan string, 10)
	must(0, dqlitepy.SetLog(func(level dqlitepy.LogLevel, message string) {
		if level == dqlitepy.LogWarn && (strings.Contains(message, "after the rebuild") || strings.Contains(message, "DQLITEPY_WEIGHT")) {
			warnings <- message
		}
	}))
	defer dqlitepy.SetLog(nil)
	db := family(t)
	db.SetMaxOpenConns(1)
	for _, last := range []string{keysOn, "SELECT 1"} {
		must(db.Exec(keysOff + "; DELETE FROM t"))
		must(0, rebuild(must(db.Begin()), ""))
		must(db.Exec(last + "; DELETE FROM t; DELETE FROM t"))
	}
	// Messages keep their order, so this one shows that no further warning comes.
	t.Setenv("DQLITEPY_WEIGHT", "1")
	open(t)
	for _, part := range []string{"after the rebuild", "DQLITEPY_WEIGHT"} {
		select {
		case message := <-warnings:
			equal(t, strings.Contains(message, part), true)
		case <-time.After(time.Minute):
			t.Fatal("no warning says", part)
		}
	}
}
