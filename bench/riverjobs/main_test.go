package main

import (
	"testing"

	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivertest"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/sqltest"
)

func TestSignUp_EnqueuesItsJobs(t *testing.T) {
	pool, client, err := open(t.Context(), sqltest.Home(t, sqltest.Postgres))
	require.NoError(t, err)
	defer pool.Close()
	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context())

	require.NoError(t, signUp(t.Context(), client, tx, "ann@example.com"))
	email := rivertest.RequireInsertedTx[*riverpgxv5.Driver](t.Context(), t, tx, Email{}, nil)
	require.Equal(t, "ann@example.com", email.Args.To)
	require.NoError(t, signUp(t.Context(), client, tx, "bob@example.com"))
	rivertest.RequireInsertedTx[*riverpgxv5.Driver](t.Context(), t, tx, Reindex{}, nil) // only one

	require.NoError(t, sendEmail(t.Context(), &river.Job[Email]{Args: email.Args}))
}
