package engine_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Code that takes a *Database works with every supported database. This example writes to a table
// of its own and enqueues a message in one transaction.
func ExampleDatabase_Commit() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "settle")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	file, err := sqlite.Open(filepath.Join(dir, "app.db"), sqlite.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()

	db := file.Database()
	audits := engine.NewQueue(db, sqlq.Standard("jobs", "audits"))
	if err := audits.CreateTable(ctx); err != nil {
		log.Fatal(err)
	}
	if _, err := db.DB.Exec(ctx, "CREATE TABLE logins (name TEXT)"); err != nil {
		log.Fatal(err)
	}

	insert, args, err := engine.Bind(db.Dialect, "INSERT INTO logins VALUES (:name)", engine.Args{"name": "ada"})
	if err != nil {
		log.Fatal(err)
	}
	err = db.Commit(ctx, func(tx engine.Execer) error {
		if _, err := tx.Exec(ctx, insert, args...); err != nil {
			return err
		}
		return audits.PublishIn(ctx, tx, settle.Message{Body: []byte("ada")})
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(audits.Len(ctx))
	// Output: 1 <nil>
}
