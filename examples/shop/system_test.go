//go:build !basic

package shop

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/outbox"
)

// build holds the arguments of the go command that builds the two programs.
var build = []string{"build"}

// system is the two programs, with their own virtual host and schema.
type system struct {
	rabbit          string        // the URL of the virtual host
	line            *faults.Line  // the proxy between the warehouse and RabbitMQ
	db              *pgxpool.Pool // for reading the programs' tables
	shop, warehouse *program
}

func newSystem(t *testing.T) *system {
	name := fmt.Sprintf("settle_shop_%d", os.Getpid())
	dsn := services.URL(t, services.Postgres)
	url := services.RabbitURLIn(t, services.Rabbit, name)
	services.Ctl(t, services.Rabbit, "add_vhost", name)
	t.Cleanup(func() { services.Ctl(t, services.Rabbit, "delete_vhost", name) })
	services.Ctl(t, services.Rabbit, "set_permissions", "-p", name, "guest", ".*", ".*", ".*")
	s := &system{rabbit: url}
	s.line = faults.Proxy(t, s.rabbit)

	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.ConnConfig.RuntimeParams["search_path"] = name
	s.db, err = pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(s.db.Close)
	_, err = s.db.Exec(t.Context(), "CREATE SCHEMA "+name)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := s.db.Exec(context.Background(), "SET client_min_messages = error; DROP SCHEMA "+name+" CASCADE")
		assert.NoError(t, err)
	})

	folder := t.TempDir()
	made, err := exec.CommandContext(t.Context(), "go", append(build, "-o", folder, "./shop", "./warehouse")...).CombinedOutput()
	require.NoError(t, err, "%s", made)
	environment := append(os.Environ(), "SETTLE_POSTGRES_DSN="+dsn, "PGOPTIONS=-c search_path="+name, "SETTLE_UI_TOKEN="+uiToken)
	s.shop = &program{path: folder + "/shop", environment: environment, arguments: []string{"-rabbit", s.rabbit, "-inside", "127.0.0.1:0", "-listen", "127.0.0.1:0"}}
	s.warehouse = &program{path: folder + "/warehouse", environment: environment, arguments: []string{"-rabbit", s.line.URL(), "-inside", "127.0.0.1:0"}}
	for _, p := range []*program{s.shop, s.warehouse} {
		p.start(t)
		t.Cleanup(func() { p.stop(t) })
	}
	s.shop.awaitReadyz(t, http.StatusOK, "ok")
	s.warehouse.awaitReadyz(t, http.StatusOK, "ok")
	return s
}

// order repeats an order until the shop accepts it, and reports whether it did.
func (s *system) order(t *testing.T, id, item string, quantity int) bool {
	t.Helper()
	body := fmt.Sprintf(`{"customer": "%s@example.com", "item": %q, "quantity": %d}`, id, item, quantity)
	return eventually(t, "order "+id+" is accepted", func() bool {
		code, _ := s.shop.request(t, http.MethodPut, "customers", "/orders/"+id, body)
		return code == http.StatusAccepted
	})
}

// setStock sets the warehouse's quantity of an item.
func (s *system) setStock(t *testing.T, item string, quantity int) {
	t.Helper()
	code, body := s.warehouse.request(t, http.MethodPut, "operators", fmt.Sprintf("/stock/%s/%d", item, quantity), "")
	require.Equal(t, http.StatusOK, code, body)
}

// inStock returns the remaining quantity of an item.
func (s *system) inStock(t *testing.T, item string) (n int) {
	t.Helper()
	require.NoError(t, s.db.QueryRow(t.Context(), "SELECT quantity FROM stock WHERE item = $1", item).Scan(&n))
	return n
}

// awaitShipped waits until the shop reports every order as shipped and both programs are idle. It
// then checks that each order got exactly one email, and that no other order with the ID prefix got
// any.
func (s *system) awaitShipped(t *testing.T, prefix string, ids ...string) {
	t.Helper()
	for _, id := range ids {
		await(t, "order "+id+" is shipped", func() bool {
			code, body := s.shop.request(t, http.MethodGet, "customers", "/orders/"+id, "")
			return code == http.StatusOK && strings.Contains(body, "true")
		})
	}
	await(t, "both programs are idle", func() bool { return s.shop.pending(t) == 0 && s.warehouse.pending(t) == 0 })
	rows, err := s.db.Query(t.Context(), "SELECT order_id, count(*) FROM mails WHERE starts_with(order_id, $1) GROUP BY order_id", prefix)
	require.NoError(t, err)
	defer rows.Close()
	mails := make(map[string]int)
	once := make(map[string]int)
	for rows.Next() {
		var id string
		var n int
		require.NoError(t, rows.Scan(&id, &n))
		mails[id] = n
	}
	require.NoError(t, rows.Err())
	for _, id := range ids {
		once[id] = 1
	}
	assert.Equal(t, once, mails, "mails by order")
}

// awaitReadyz waits until /readyz responds with the given status and text.
func (p *program) awaitReadyz(t *testing.T, want int, text string) {
	t.Helper()
	await(t, fmt.Sprintf("/readyz returns %d, %s", want, text), func() bool {
		code, body := p.request(t, http.MethodGet, "operators", "/readyz", "")
		return code == want && strings.Contains(body, text)
	})
}

// pending returns the number of unfinished messages in the program's /status, including dead letters.
// It returns -1 if the request fails.
func (p *program) pending(t *testing.T) int {
	t.Helper()
	code, body := p.request(t, http.MethodGet, "operators", "/status", "")
	if code != http.StatusOK {
		return -1
	}
	var status struct {
		Sources []struct {
			InWork int
			Depth  settle.Depth
		}
		Outbox outbox.Counts
	}
	require.NoError(t, json.Unmarshal([]byte(body), &status), body)
	require.NotEmpty(t, status.Sources)
	pending := status.Outbox.Waiting + status.Outbox.SetAside
	for _, source := range status.Sources {
		require.NotNil(t, source.Depth.Ready, body)
		pending += source.InWork
		for _, n := range []*int{source.Depth.Ready, source.Depth.Delayed, source.Depth.InWork, source.Depth.Dead} {
			if n != nil {
				pending += *n
			}
		}
	}
	return pending
}

// eventually polls condition until it holds, and reports whether it did. A timeout fails the test.
func eventually(t *testing.T, what string, condition func() bool) bool {
	t.Helper()
	for deadline := time.Now().Add(services.Patience(time.Minute)); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			return assert.Fail(t, "timed out waiting until "+what)
		}
	}
	return true
}

// await is like eventually, but stops the test on a timeout.
func await(t *testing.T, what string, condition func() bool) {
	t.Helper()
	if !eventually(t, what, condition) {
		t.FailNow()
	}
}
