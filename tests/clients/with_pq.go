// Uses lib/pq on the empty database in DATABASE_URL.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/lib/pq"
)

var ctx = context.Background()

func main() {
	url := os.Getenv("DATABASE_URL")
	db := must(sql.Open("postgres", url))
	must(db.Exec(`create table items as select generate_series(0, 1199) as id;
		create table counter as select 0 as n; create table orders (id serial)`))
	onSixConnections(db, readOrDelete)
	check(value(db.QueryRow("select count(*) || ' ' || max(id) from items")), "600 599")
	onSixConnections(db, prepareAndSet)
	onSixConnections(db, keepState)
	check(value(db.QueryRow("select n from counter")), 60)

	soon, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	_, err := db.ExecContext(soon, "select pg_sleep($1)", 30)
	check(err, "pq: canceling statement due to user request")

	listener := pq.NewListener(url, time.Second, time.Second, nil)
	check(listener.Listen("news"), nil)
	must(db.Exec("select pg_notify('news', $1)", "hello"))
	check((<-listener.Notify).Extra, "hello")
}

// lib/pq parses an unnamed statement in one round trip and executes it in the next.
// A reader that executed another connection's statement would delete one of the rows below 600.
func readOrDelete(conn *sql.Conn, me int) {
	for n := 0; n < 200; n++ {
		id := me/2*200 + n
		if me%2 == 0 {
			check(value(conn.QueryRowContext(ctx, "select id from items where id = $1", id)), id)
		} else {
			check(value(conn.QueryRowContext(ctx, "delete from items where id = $1 returning -id", 600+id)), -600-id)
		}
	}
}

func prepareAndSet(conn *sql.Conn, me int) {
	must(conn.ExecContext(ctx, fmt.Sprintf("set time zone %d", me)))
	// All connections number their statements from 1.
	statement := must(conn.PrepareContext(ctx, fmt.Sprintf("select $1::int + %d, timestamptz '2030-01-01 00:00Z'", 1000*me)))
	defer statement.Close()
	for n := 0; n < 50; n++ {
		var sum int
		var at time.Time
		check(statement.QueryRow(n).Scan(&sum, &at), nil)
		check([]int{sum, at.Hour()}, []int{n + 1000*me, me})
	}
}

func keepState(conn *sql.Conn, me int) {
	must(conn.ExecContext(ctx, "create temporary table scratch (owner int)"))
	tx := must(conn.BeginTx(ctx, nil))
	copyIn := must(tx.Prepare(pq.CopyIn("scratch", "owner")))
	for n := 0; n < 1000; n++ {
		must(copyIn.Exec(me))
	}
	must(copyIn.Exec())
	check(tx.Commit(), nil)
	check(value(conn.QueryRowContext(ctx, "select count(*) from scratch where owner = $1", me)), 1000)
	must(conn.ExecContext(ctx, "drop table scratch"))

	for n := 0; n < 10; n++ {
		must(conn.ExecContext(ctx, "select pg_advisory_lock($1)", 5))
		must(conn.ExecContext(ctx, "update counter set n = $1 + 1", value(conn.QueryRowContext(ctx, "select n from counter"))))
		check(value(conn.QueryRowContext(ctx, "select pg_advisory_unlock($1)", 5)), true)
	}
	id := value(conn.QueryRowContext(ctx, "insert into orders default values returning id"))
	check(value(conn.QueryRowContext(ctx, "select lastval()")), id)
}

func onSixConnections(db *sql.DB, work func(*sql.Conn, int)) {
	var conns [6]*sql.Conn
	for me := range conns {
		conns[me] = must(db.Conn(ctx))
	}
	var workers sync.WaitGroup
	for me := range conns {
		workers.Add(1)
		go func(me int) {
			work(conns[me], me)
			check(conns[me].Close(), nil)
			workers.Done()
		}(me)
	}
	workers.Wait()
}

func value(row *sql.Row) (text string) {
	check(row.Scan(&text), nil)
	return text
}

func must[T any](result T, err error) T {
	check(err, nil)
	return result
}

// check compares values by their printed form.
func check(actual, expected any) {
	if fmt.Sprint(actual) != fmt.Sprint(expected) {
		panic(fmt.Sprintf("expected %v, got %v", expected, actual))
	}
}
