package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivertest"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestSignUp_EnqueuesItsJobs(t *testing.T) {
	pool, client, err := open(t.Context(), sqltest.NewDatabase(t, sqltest.Postgres))
	require.NoError(t, err)
	defer pool.Close()
	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context())

	_, err = signUp(t.Context(), client, tx, "ann@example.com")
	require.NoError(t, err)
	email := rivertest.RequireInsertedTx[*riverpgxv5.Driver](t.Context(), t, tx, Email{}, nil)
	require.Equal(t, "ann@example.com", email.Args.To)
	_, err = signUp(t.Context(), client, tx, "bob@example.com")
	require.NoError(t, err)
	rivertest.RequireInsertedTx[*riverpgxv5.Driver](t.Context(), t, tx, Reindex{}, nil) // only one

	require.NoError(t, sendEmail(t.Context(), &river.Job[Email]{Args: email.Args}))
}

func TestAPI_ShowsProgressAndResult(t *testing.T) {
	pool, client, err := open(t.Context(), sqltest.NewDatabase(t, sqltest.Postgres))
	require.NoError(t, err)
	defer pool.Close()
	ctx, stop := context.WithCancel(t.Context())
	proceed := make(chan struct{}, shards)
	done := make(chan error)
	rebuildShard = func(string, int64) {
		select {
		case <-proceed:
		case <-ctx.Done():
		}
	}
	go func() { done <- work(ctx, client) }()
	defer func() {
		stop()
		require.NoError(t, <-done)
	}()
	call := func(method, path string) string {
		w := httptest.NewRecorder()
		api(pool, client).ServeHTTP(w, httptest.NewRequest(method, path, nil))
		return strings.TrimSpace(w.Body.String())
	}

	path := "/jobs/" + call(http.MethodPost, "/users?email=ann@example.com")
	proceed <- struct{}{}
	require.Eventually(t, func() bool { return strings.Contains(call(http.MethodGet, path), `"Done":1,"Total":10`) }, sqltest.Deadline, 10*time.Millisecond)
	close(proceed)
	require.JSONEq(t, `{"Shards": 10}`, call(http.MethodGet, path+"/result"))
	require.Equal(t, "no such job", call(http.MethodGet, "/jobs/987654"))
}
