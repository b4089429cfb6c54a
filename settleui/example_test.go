package settleui_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// Open the UI to the users of your own login. Here every user who is logged in can
// view the pages, and only "admin" may pause, redrive and delete.
func Example() {
	// A real service takes the user from its session.
	user := func(r *http.Request) string { return r.Header.Get("X-User") }
	a := app.NewWithoutDB(app.Config{UI: settleui.Options{
		Title:     "Shop",
		Allow:     func(r *http.Request) bool { return user(r) != "" },
		MayChange: func(r *http.Request) bool { return user(r) == "admin" },
	}})
	a.Consume(new(settlemem.Broker).Queue("orders"), 8, func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.Ack()
	})
	mux := http.NewServeMux()
	mux.Handle("/settle", a.UI())

	for _, method := range []string{http.MethodGet, http.MethodPost} {
		w := httptest.NewRecorder()
		r := httptest.NewRequest(method, "/settle", nil)
		r.Header.Set("X-User", "support")
		mux.ServeHTTP(w, r)
		fmt.Println(method, w.Code)
	}
	// Output:
	// GET 200
	// POST 403
}

// Browse the queues of a table from a process that consumes nothing.
func ExampleNewStandalone() {
	db, err := sqlite.Open("app.db", sqlite.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	http.Handle("/settle", settleui.NewStandalone(settleui.Options{
		Tables:   []sqlq.Browser{db.Queue(sqlq.Standard("jobs", "emails"))}, // and all other queues in jobs
		ReadOnly: true,
	}))
}
