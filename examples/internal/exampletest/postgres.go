package exampletest

import (
	"context"
	"fmt"
	"io"
	"os"
	"testing"

	"github.com/settlemq/settle/examples/internal/dbserver"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Postgres runs an example on the test server and returns its output.
func Postgres(t *testing.T, example dbserver.Example) string {
	t.Helper()
	dsn := services.URL(t, services.Postgres)
	return Run(t, func(ctx context.Context, out io.Writer) error {
		return dbserver.InSchema(ctx, dsn, fmt.Sprintf("test-%d", os.Getpid()), example, out)
	})
}
