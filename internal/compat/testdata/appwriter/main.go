// Command appwriter lets the app of a released commit create and fill its tables, and prints them
// as SQL. See ../generate.sh.
package main

import (
	"context"
	"database/sql"
	"log"
	"os"
	"strings"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

const home = "settle_app_fixture"

var (
	ctx    = context.Background()
	tables []string // all that the app has created

	afterDump = func() {}
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func main() {
	time.AfterFunc(3*time.Minute, func() { log.Panic("timed out") })
	kind, dsn := os.Args[1], os.Args[2]
	driver := map[string]string{"sqlite": "sqlite", "postgres": "pgx", "mysql": "mysql", "mariadb": "mysql"}[kind]
	admin := must(sql.Open(driver, dsn))
	catalog := "SELECT table_name FROM information_schema.tables WHERE table_schema = '" + home + "'"
	switch driver {
	case "sqlite":
		catalog = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
		write(must(sqlite.Open(dsn, sqlite.Options{})))
	case "pgx":
		must(admin.Exec("CREATE SCHEMA " + home))
		defer admin.Exec("DROP SCHEMA " + home + " CASCADE")
		dsn += "&search_path=" + home
		write(must(postgres.Open(dsn, postgres.Options{})))
	default:
		must(admin.Exec("CREATE DATABASE " + home))
		defer admin.Exec("DROP DATABASE " + home)
		dsn = dsn[:strings.LastIndexByte(dsn, '/')+1] + home
		write(must(mysql.Open(dsn, mysql.Options{})))
	}
	rows := must(admin.Query(catalog + " ORDER BY 1"))
	for rows.Next() {
		var table string
		check(rows.Scan(&table))
		tables = append(tables, table)
	}
	check(rows.Err())
	dump(must(sql.Open(driver, dsn)), driver)
	afterDump()
}
