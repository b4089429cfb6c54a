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
	"github.com/settlemq/settle/internal/faults"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/sqlq/outbox"
)

// build makes the two programs as a user does.
var build = []string{"build"}

// system is the two programs, with a virtual host and a schema that they have to themselves.
type system struct {
	rabbit          string        // the address of the virtual host
	line            *faults.Line  // the warehouse's way to RabbitMQ
	db              *pgxpool.Pool // to look at what the programs wrote
	shop, warehouse *program
}

func newSystem(t *testing.T) *system {
	name := fmt.Sprintf("settle_shop_%d", os.Getpid())
	dsn := services.URL(t, services.Postgres)
	url := services.URL(t, services.Rabbit)
	services.Ctl(t, services.Rabbit, "add_vhost", name)
	t.Cleanup(func() { services.Ctl(t, services.Rabbit, "delete_vhost", name) })
	services.Ctl(t, services.Rabbit, "set_permissions", "-p", name, "guest", ".*", ".*", ".*")
	s := &system{rabbit: strings.TrimSuffix(url, "/") + "/" + name}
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
	environment := append(os.Environ(), "SETTLE_POSTGRES_DSN="+dsn, "PGOPTIONS=-c search_path="+name)
	s.shop = &program{path: folder + "/shop", environment: environment, arguments: []string{"-rabbit", s.rabbit, "-inside", "127.0.0.1:0", "-listen", "127.0.0.1:0"}}
	s.warehouse = &program{path: folder + "/warehouse", environment: environment, arguments: []string{"-rabbit", s.line.URL(), "-inside", "127.0.0.1:0"}}
	for _, p := range []*program{s.shop, s.warehouse} {
		p.start(t)
		t.Cleanup(func() { p.stop(t) })
	}
	s.shop.ready(t, http.StatusOK, "ok")
	s.warehouse.ready(t, http.StatusOK, "ok")
	return s
}

// order is a customer, who asks until the shop has taken the order. It reports whether it has.
func (s *system) order(t *testing.T, id, item string, quantity int) bool {
	t.Helper()
	body := fmt.Sprintf(`{"customer": "%s@example.com", "item": %q, "quantity": %d}`, id, item, quantity)
	return eventually(t, "order "+id+" is taken", func() bool {
		code, _ := s.shop.ask(t, http.MethodPut, "customers", "/orders/"+id, body)
		return code == http.StatusAccepted
	})
}

// stock says how many of an item the warehouse has.
func (s *system) stock(t *testing.T, item string, quantity int) {
	t.Helper()
	code, body := s.warehouse.ask(t, http.MethodPut, "operators", fmt.Sprintf("/stock/%s/%d", item, quantity), "")
	require.Equal(t, http.StatusOK, code, body)
}

// inStock looks how many are left.
func (s *system) inStock(t *testing.T, item string) (n int) {
	t.Helper()
	require.NoError(t, s.db.QueryRow(t.Context(), "SELECT quantity FROM stock WHERE item = $1", item).Scan(&n))
	return n
}

// shipped waits until the shop says of each order that it is shipped and nobody has anything left to do. Then each of them, and nobody else whose
// order's ID begins with the prefix, has had one mail.
func (s *system) shipped(t *testing.T, prefix string, ids ...string) {
	t.Helper()
	for _, id := range ids {
		await(t, "order "+id+" is shipped", func() bool {
			code, body := s.shop.ask(t, http.MethodGet, "customers", "/orders/"+id, "")
			return code == http.StatusOK && strings.Contains(body, "true")
		})
	}
	await(t, "nothing is left to do", func() bool { return s.shop.left(t) == 0 && s.warehouse.left(t) == 0 })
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

// ready waits until /readyz answers so.
func (p *program) ready(t *testing.T, want int, says string) {
	t.Helper()
	await(t, fmt.Sprintf("/readyz says %d, %s", want, says), func() bool {
		code, body := p.ask(t, http.MethodGet, "operators", "/readyz", "")
		return code == want && strings.Contains(body, says)
	})
}

// left is what the program's /status says is still to be done, dead letters included; -1 while it does not answer.
func (p *program) left(t *testing.T) int {
	t.Helper()
	code, body := p.ask(t, http.MethodGet, "operators", "/status", "")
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
	left := status.Outbox.Waiting + status.Outbox.SetAside
	for _, source := range status.Sources {
		require.NotNil(t, source.Depth.Ready, body)
		left += source.InWork
		for _, n := range []*int{source.Depth.Ready, source.Depth.Delayed, source.Depth.InWork, source.Depth.Dead} {
			if n != nil {
				left += *n
			}
		}
	}
	return left
}

// eventually waits for what must come, for as long as a slow machine may take, and reports whether it came.
func eventually(t *testing.T, what string, came func() bool) bool {
	t.Helper()
	for deadline := time.Now().Add(services.Patience(time.Minute)); !came(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			return assert.Fail(t, "in vain: "+what)
		}
	}
	return true
}

// await is eventually for what the rest of the test needs.
func await(t *testing.T, what string, came func() bool) {
	t.Helper()
	if !eventually(t, what, came) {
		t.FailNow()
	}
}
