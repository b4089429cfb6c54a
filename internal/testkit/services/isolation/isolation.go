// Package isolation gives one test binary its own database, virtual host or namespace on each shared
// server. The addresses travel in the variables that package services reads, so the binary's child
// processes use them too.
//
// It is separate from package services, because it imports the database drivers.
package isolation

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/testkit/services"
)

// prefix starts the name of everything that this package creates. scripts/services.sh knows it too.
const prefix = "settle_package_"

// timeout limits one creation or removal.
const timeout = 2 * time.Minute

// A createFunc creates the database, virtual host or namespace with this name on the server at
// address. It returns the variable that directs tests there, as KEY=value.
type createFunc func(ctx context.Context, s services.Service, address, name string) (variable string, remove removeFunc, err error)

type removeFunc func(context.Context) error

// servers lists the servers that are divided, each with the import path of its client. Servers that
// tests stop or kill are not among them: they may be down when a binary starts or ends.
var servers = []struct {
	service services.Service
	client  string
	create  createFunc
}{
	{services.Postgres, "github.com/jackc/pgx/v5", createPostgres},
	{services.PgBouncer, "github.com/jackc/pgx/v5", createPostgres},
	{services.MySQL, "github.com/go-sql-driver/mysql", createMySQL},
	{services.MariaDB, "github.com/go-sql-driver/mysql", createMySQL},
	{services.Rabbit, "github.com/rabbitmq/amqp091-go", createVhost},
	{services.Pulsar, "github.com/apache/pulsar-client-go/pulsar", createNamespace},
}

// Needed returns the servers that a test binary with these direct and indirect imports can use.
func Needed(imports []string) []services.Service {
	if !slices.Contains(imports, "github.com/settlemq/settle/internal/testkit/services") {
		return nil
	}
	var needed []services.Service
	for _, server := range servers {
		if slices.Contains(imports, server.client) {
			needed = append(needed, server.service)
		}
	}
	return needed
}

// Create creates a database, virtual host or namespace on each of the needed servers whose variable
// is set. It returns the variables to add to the environment, and a function that removes everything.
//
// A failure is passed to warn. If a creation fails, the tests use the server's address as it is.
func Create(needed []services.Service, warn func(services.Service, error)) (env []string, remove func()) {
	name := prefix + strings.ToLower(rand.Text()[:10])
	removals := make(map[services.Service]removeFunc)
	for _, server := range servers {
		address := os.Getenv(services.Variable(server.service))
		if address == "" || !slices.Contains(needed, server.service) {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		variable, removal, err := server.create(ctx, server.service, address, name)
		cancel()
		if err != nil {
			warn(server.service, fmt.Errorf("test packages are not isolated from each other: %w", err))
			continue
		}
		env = append(env, variable)
		removals[server.service] = removal
	}
	return env, func() {
		for service, removal := range removals {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			if err := removal(ctx); err != nil {
				warn(service, fmt.Errorf("cannot remove %s; delete it manually: %w", name, err))
			}
			cancel()
		}
	}
}

// withPath replaces the database or virtual host in a URL.
func withPath(address, name string) (string, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme == "" {
		return "", errors.New("the address is not a URL") // err would contain the password
	}
	u.Path = "/" + name
	return u.String(), nil
}
