package postgres

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

// Advisory locks and notification channels belong to a database, and all tests use the same names.
// Each running test therefore borrows a database. Creating and dropping one is slow, so they are
// reused, also by later runs.
var databases struct {
	sync.Mutex
	borrowers []testing.TB // by the number of the database; nil: it is free
}

// borrowDatabase returns the URL of a database that is private to the test until it ends.
func borrowDatabase(t testing.TB, server string) string {
	t.Helper()
	u, err := url.Parse(server)
	require.NoError(t, err)
	name := func(n int) string { return fmt.Sprintf("settle_test_%d", n) }

	databases.Lock()
	defer databases.Unlock()
	n := slices.Index(databases.borrowers, t)
	if n < 0 {
		if n = slices.Index(databases.borrowers, nil); n < 0 {
			n = len(databases.borrowers)
			createDatabase(t, server, name(n))
			databases.borrowers = append(databases.borrowers, nil)
		}
		databases.borrowers[n] = t
		t.Cleanup(func() {
			databases.Lock()
			defer databases.Unlock()
			databases.borrowers[n] = nil
		})
	}
	u.Path = "/" + name(n)
	return u.String()
}

func createDatabase(t testing.TB, server, name string) {
	c, err := pgx.Connect(context.Background(), server)
	require.NoError(t, err)
	defer c.Close(context.Background())
	_, err = c.Exec(context.Background(), "CREATE DATABASE "+name+" TEMPLATE template0")
	if exists := sqlState(err) == "42P04" || sqlState(err) == "23505"; !exists {
		require.NoError(t, err)
	}
}
