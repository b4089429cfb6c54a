package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/job/jobtest"
)

func TestSignUp_EnqueuesItsJobs(t *testing.T) {
	db, queue, err := open(t.Context(), sqltest.Home(t, sqltest.Postgres))
	require.NoError(t, err)
	defer db.Close()
	tx, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context())

	require.NoError(t, signUp(t.Context(), queue, tx, "ann@example.com"))
	email := jobtest.RequireEnqueued(t, queue.In(tx), sendEmail)
	require.Equal(t, "ann@example.com", email.Args.To)
	require.NoError(t, signUp(t.Context(), queue, tx, "bob@example.com"))
	jobtest.RequireEnqueued(t, queue.In(tx), reindex) // only one

	require.Equal(t, settle.Ack(), jobtest.Run(t, routes(), sendEmail, email.Args))
}
