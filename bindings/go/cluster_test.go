package dqlitepy_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"dqlitepy"
)

func TestTheClustersCallsNeedNoConnectionOfThePool(t *testing.T) {
	db := open(t)
	db.SetMaxOpenConns(1)
	defer must(db.Begin()).Rollback()
	must(0, dqlitepy.Ready(background, db))
	leader, members := must(dqlitepy.Leader(background, db)), must(dqlitepy.Members(background, db))
	equal(t, members, []dqlitepy.Member{{ID: members[0].ID, Address: leader, Role: dqlitepy.Voter}})
	equal(t, members[0].ID != 0 && strings.HasPrefix(leader, "127.0.0.1:"), true)
	equal(t, strings.Contains(must(dqlitepy.Metrics(background, db)), "# TYPE dqlitepy_"), true)
	path := t.TempDir() + "/copy.db"
	must(0, dqlitepy.Dump(background, db, path))
	equal(t, strings.Contains(string(must(os.ReadFile(path))), "CREATE TABLE t"), true)
	is(t, dqlitepy.Dump(background, db, path+"\x00"), dqlitepy.ErrInvalid)

	client := must(sql.Open("dqlitepy", "file:app.db?cluster="+leader))
	defer client.Close()
	must(0, dqlitepy.Ready(background, client))
	equal(t, must(dqlitepy.Members(background, client)), members)
	is(t, errorOf(dqlitepy.Metrics(background, client)), dqlitepy.ErrInvalid)
}

func freeAddress() string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	return listener.Addr().String()
}

func TestReadyGivesItsReasonBeforeAShortDeadline(t *testing.T) {
	folder, own := t.TempDir(), freeAddress()
	defer dqlitepy.Shutdown()
	cluster := strings.Join([]string{own, freeAddress(), freeAddress()}, ",")
	alone := must(sql.Open("dqlitepy", "file:app.db?dir="+folder+"&address="+own+"&cluster="+cluster))
	defer alone.Close()
	attached := must(sql.Open("dqlitepy", "file:app.db?dir="+folder))
	defer attached.Close()
	client := must(sql.Open("dqlitepy", "file:app.db?cluster="+cluster))
	defer client.Close()
	for name, db := range map[string]*sql.DB{"alone": alone, "attached": attached, "client": client} {
		t.Run(name, func(t *testing.T) {
			// A patient probe takes 2 s.
			short, cancel := context.WithTimeout(background, 1800*time.Millisecond)
			defer cancel()
			err := dqlitepy.Ready(short, db)
			t.Log(err)
			is(t, err, dqlitepy.ErrNoLeader, context.DeadlineExceeded)
		})
	}
}

func TestMetricsWithoutANodeNameTheService(t *testing.T) {
	attached := must(sql.Open("dqlitepy", "file:app.db?dir="+t.TempDir()))
	defer attached.Close()
	err := errorOf(dqlitepy.Metrics(background, attached))
	says(t, err, "--http")
	equal(t, strings.Contains(err.Error(), "handle"), false)
}

func TestRolesAndLevelsHaveNames(t *testing.T) {
	equal(t, fmt.Sprint(dqlitepy.LogDebug, dqlitepy.LogInfo, dqlitepy.LogWarn, dqlitepy.LogError), "DEBUG INFO WARN ERROR")
	equal(t, fmt.Sprint(dqlitepy.Spare, dqlitepy.Role(-1), dqlitepy.LogLevel(9)), "spare Role(-1) LogLevel(9)")
	members, decoded := []dqlitepy.Member{{Role: dqlitepy.Voter}, {Role: dqlitepy.StandBy}}, []dqlitepy.Member{}
	text := must(json.Marshal(members))
	equal(t, string(text), `[{"ID":0,"Address":"","Role":"voter"},{"ID":0,"Address":"","Role":"stand-by"}]`)
	must(0, json.Unmarshal(text, &decoded))
	equal(t, decoded, members)
	is(t, json.Unmarshal([]byte(`"chief"`), new(dqlitepy.Role)), dqlitepy.ErrInvalid)
}

func TestALengthWithoutAUnitIsNamed(t *testing.T) {
	says(t, errorOf(dqlitepy.HoldLease(background, open(t), "job", 10)), "10ns")
}

func TestErrorsRecommendWhatThePackageHas(t *testing.T) {
	says(t, errorOf(open(t).Exec("VACUUM INTO ?", t.TempDir()+"/copy.db")), "the driver's dump")
	says(t, errorOf(sql.Open("dqlitepy", uri(t)+"&mode=ro")), "PRAGMA query_only")
}

func TestALeaseHasOneHolderAndFencesItsPool(t *testing.T) {
	db := open(t, "PRAGMA cache_size = 77")
	first := must(dqlitepy.HoldLease(background, db, "job", time.Minute))
	defer first.Release()
	equal(t, first.Remaining() > 0 && first.Context().Err() == nil, true)
	equal(t, one(first.DB, "PRAGMA cache_size"), int64(77))
	used, unused := must(first.DB.Conn(background)), must(first.DB.Conn(background))
	must(used.ExecContext(background, "INSERT INTO t VALUES (1)"))

	short, cancel := context.WithTimeout(background, 50*time.Millisecond)
	defer cancel()
	is(t, errorOf(dqlitepy.HoldLease(short, db, "job", time.Minute)), context.DeadlineExceeded)
	must(0, first.Release())
	equal(t, first.Remaining() == 0 && first.Context().Err() != nil, true)
	second := must(dqlitepy.HoldLease(background, db, "job", time.Minute))
	defer second.Release()
	equal(t, second.Number > first.Number, true)
	for _, late := range []*sql.Conn{used, unused} {
		is(t, errorOf(late.ExecContext(background, "INSERT INTO t VALUES (2)")), dqlitepy.ErrLeaseLost)
		must(0, late.Close())
	}
	must(second.DB.Exec("INSERT INTO t VALUES (3)"))
	equal(t, stored(db), "1,3")
	for _, length := range []time.Duration{-time.Second, time.Millisecond, 1<<32*time.Millisecond + time.Minute} {
		is(t, errorOf(dqlitepy.HoldLease(background, db, "other", length)), dqlitepy.ErrInvalid)
	}
}

func TestACancelledWaitLeavesTheLeaseFree(t *testing.T) {
	// A client stands for another host, because a node's own host notices a closed lease by itself.
	db := must(sql.Open("dqlitepy", "file:app.db?cluster="+must(dqlitepy.Leader(background, open(t)))))
	defer db.Close()
	patient, cancel := context.WithTimeout(background, time.Minute)
	defer cancel()
	// The deadlines grow until several attempts have fitted, so some end in the middle of one.
	for limit, fitted := 20*time.Microsecond, 0; fitted < 5; limit += limit / 8 {
		name := fmt.Sprint(limit)
		short, cancel := context.WithTimeout(patient, limit)
		lease, err := dqlitepy.HoldLease(short, db, name, time.Hour)
		cancel()
		if err == nil {
			fitted++
		} else {
			is(t, err, context.DeadlineExceeded)
			lease = must(dqlitepy.HoldLease(patient, db, name, time.Hour))
		}
		must(0, lease.Release())
	}
}

func TestALeasesPoolKeepsItsFence(t *testing.T) {
	outer := must(dqlitepy.HoldLease(background, open(t), "outer", time.Minute))
	defer outer.Release()
	is(t, errorOf(dqlitepy.HoldLease(background, outer.DB, "inner", time.Minute)), dqlitepy.ErrMisuse)
}

func TestALostLeaseEndsItsContext(t *testing.T) {
	lease := must(dqlitepy.HoldLease(background, open(t), "job", 200*time.Millisecond))
	defer lease.Release()
	must(0, dqlitepy.Shutdown())
	select {
	case <-lease.Context().Done():
	case <-time.After(time.Minute):
		t.Fatal("the context has not ended")
	}
}

// usesFolder tells whether the process has a file in folder open.
func usesFolder(folder string) bool {
	for _, entry := range must(os.ReadDir("/proc/self/fd")) {
		if target, _ := os.Readlink("/proc/self/fd/" + entry.Name()); strings.HasPrefix(target, folder) {
			return true
		}
	}
	return false
}

func TestANodeOnPort0StopsWithItsLastClient(t *testing.T) {
	folder := t.TempDir() + "/data"
	place := "file:app.db?address=127.0.0.1:0&dir=" + folder
	for round := 0; round < 2; round++ {
		db, single := must(sql.Open("dqlitepy", place)), must(dqlitepy.Driver{}.Open(place))
		db.SetMaxIdleConns(0)
		must(db.Exec("CREATE TABLE t (a)"))
		clients := []func() error{db.Close, single.Close}
		must(0, clients[round]())
		equal(t, usesFolder(folder), true)
		must(0, clients[1-round]())
		equal(t, usesFolder(folder), false)
		must(0, os.RemoveAll(folder))
	}
}

func TestAClosedPoolStartsNoNode(t *testing.T) {
	folder, path := t.TempDir()+"/data", t.TempDir()+"/copy.db"
	db := must(sql.Open("dqlitepy", "file:app.db?address=127.0.0.1:0&dir="+folder))
	must(0, db.Close())
	must(0, os.RemoveAll(folder))
	says(t, dqlitepy.Dump(background, db, path), "database is closed")
	says(t, errorOf(dqlitepy.HoldLease(background, db, "job", time.Minute)), "database is closed")
	is(t, errorOf(os.Stat(folder)), os.ErrNotExist)
}

func TestALeaseKeepsItsNodeOnPort0(t *testing.T) {
	folder := t.TempDir()
	db := must(sql.Open("dqlitepy", "file:app.db?address=127.0.0.1:0&dir="+folder))
	lease := must(dqlitepy.HoldLease(background, db, "job", time.Minute))
	must(0, db.Close())
	equal(t, usesFolder(folder), true)
	must(lease.DB.Exec("CREATE TABLE t (a)"))
	must(0, lease.Release())
	equal(t, usesFolder(folder), false)
}
