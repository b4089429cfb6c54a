package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/sqlq/postgres"
)

func TestSignUp_EnqueuesItsJobs(t *testing.T) {
	db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
	require.NoError(t, err)
	defer db.Close()
	a, queue := newApp(db)
	require.NoError(t, a.Migrate(t.Context()))
	tx, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context())

	_, err = signUp(t.Context(), queue, tx, "ann@example.com")
	require.NoError(t, err)
	email := jobtest.RequireEnqueued(t, queue.In(tx), sendEmail)
	require.Equal(t, "ann@example.com", email.Args.To)
	_, err = signUp(t.Context(), queue, tx, "bob@example.com")
	require.NoError(t, err)
	jobtest.RequireEnqueued(t, queue.In(tx), reindex) // only one

	require.Equal(t, settle.Ack(), jobtest.Run(t, a.Router, sendEmail, email.Args))
}

func TestAPI_ShowsProgressAndResult(t *testing.T) {
	db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
	require.NoError(t, err)
	defer db.Close()
	a, queue := newApp(db)
	require.NoError(t, a.Migrate(t.Context()))
	ctx, stop := context.WithCancel(t.Context())
	proceed := make(chan struct{}, shards)
	done := make(chan error)
	rebuildShard = func(string, int64) {
		select {
		case <-proceed:
		case <-ctx.Done():
		}
	}
	go func() { done <- a.Run(ctx) }()
	defer func() {
		stop()
		require.NoError(t, <-done)
	}()
	call := func(method, path string) string {
		w := httptest.NewRecorder()
		api(db, queue).ServeHTTP(w, httptest.NewRequest(method, path, nil))
		return strings.TrimSpace(w.Body.String())
	}

	path := "/jobs/" + call(http.MethodPost, "/users?email=ann@example.com")
	proceed <- struct{}{}
	require.Eventually(t, func() bool { return strings.Contains(call(http.MethodGet, path), `"Done":1,"Total":10`) }, sqltest.Deadline, 10*time.Millisecond)
	close(proceed)
	require.JSONEq(t, `{"Shards": 10}`, call(http.MethodGet, path+"/result"))
	require.Equal(t, "no such job", call(http.MethodGet, "/jobs/987654"))
}
