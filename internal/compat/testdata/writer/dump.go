package main

import (
	"database/sql"
	"fmt"
	"strings"
)

// dump prints an INSERT for every row. The database itself renders each value as a literal.
func dump(db *sql.DB, driver string) {
	for _, table := range tables {
		empty := must(db.Query("SELECT * FROM " + table + " WHERE 1 = 0"))
		var names, literals []string
		for _, column := range must(empty.ColumnTypes()) {
			name, kind := column.Name(), column.DatabaseTypeName()
			literal := "quote(" + name + ")"
			switch {
			case driver == "pgx":
				literal = "quote_nullable(" + name + ")"
			case driver == "mysql" && (strings.Contains(kind, "BLOB") || strings.Contains(kind, "BINARY")):
				literal = "COALESCE(CONCAT('X''', HEX(" + name + "), ''''), 'NULL')"
			}
			names, literals = append(names, name), append(literals, literal)
		}
		check(empty.Close())
		rows := must(db.Query("SELECT concat_ws(', ', " + strings.Join(literals, ", ") + ") FROM " + table + " ORDER BY " + names[0]))
		for rows.Next() {
			var values string
			check(rows.Scan(&values))
			fmt.Printf("INSERT INTO %s (%s) VALUES (%s);\n", table, strings.Join(names, ", "), values)
		}
		check(rows.Err())
		if driver == "pgx" && (strings.HasSuffix(table, "jobs") || table == "tasks") {
			fmt.Printf("SELECT setval(pg_get_serial_sequence('%s', 'id'), max(id)) FROM %[1]s;\n", table)
		}
	}
}
