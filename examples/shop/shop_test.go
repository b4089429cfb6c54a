//go:build !basic

// Package shop tests the two programs in its folders as one system.
package shop

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/rabbit"
)

func TestShop(t *testing.T) {
	s := newSystem(t)
	t.Run("readyz tells whether the queues can be reached", s.testReadiness)
	t.Run("each order is shipped once", s.testShipsOnce)
	t.Run("Prometheus reads what was done", s.testMetrics)
	t.Run("each order is shipped once though the programs are killed", s.testSurvivesKills)
	t.Run("an order that failed is sent back by package deadletter", s.testRedriveUnknownItem)
	t.Run("a job that failed is sent back from the page", s.testRedriveOutOfStock)
}

func (s *system) testReadiness(t *testing.T) {
	s.line.Refuse()
	s.line.Sever()
	s.warehouse.awaitReadyz(t, http.StatusServiceUnavailable, `rabbit: queue "orders"`)
	code, _ := s.warehouse.request(t, http.MethodGet, "operators", "/livez", "")
	assert.Equal(t, http.StatusOK, code, "/livez must not fail while the broker is unavailable")
	s.line.Restore()
	s.warehouse.awaitReadyz(t, http.StatusOK, "ok")
}

func (s *system) testShipsOnce(t *testing.T) {
	s.setStock(t, "book", 100)
	var ids []string
	for i := range 20 {
		id := fmt.Sprintf("plain-%d", i)
		ids = append(ids, id)
		s.order(t, id, "book", 3)
		s.order(t, id, "book", 3) // a repeated request must not create a second order
	}
	s.awaitShipped(t, "plain-", ids...)
	assert.Equal(t, 100-20*3, s.inStock(t, "book"))
}

func (s *system) testMetrics(t *testing.T) {
	for _, want := range []string{`name="orders"`, `name="jobs/parcels"`} {
		_, body := s.warehouse.request(t, http.MethodGet, "operators", "/metrics", "")
		assert.Regexp(t, `settle_handled_messages_total{[^}]*`+want+`[^}]*outcome="ack"} [1-9]`, body)
		assert.Regexp(t, `settle_job_duration_seconds_count{[^}]*`+want+`[^}]*settle_type="order\.\w+"} [1-9]`, body)
	}
	services.TestAll(t)
	server := services.URL(t, services.Prometheus)
	file := fmt.Sprintf("%s/shop-%d.json", services.PrometheusFiles(t), os.Getpid())
	target := strings.TrimPrefix(s.shop.url("operators"), "http://")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `[{"targets": [%q]}]`, target), 0o644))
	defer os.Remove(file)
	query := fmt.Sprintf(`settle_handled_messages_total{instance=%q, messaging_destination_name="shipments", settle_outcome="ack"} > 0`, target)
	await(t, "Prometheus has scraped the shop's metrics", func() bool {
		response, err := client.Get(server + "/api/v1/query?query=" + url.QueryEscape(query))
		require.NoError(t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		return assert.NoError(t, err) && strings.Contains(string(body), target)
	})
}

func (s *system) testSurvivesKills(t *testing.T) {
	const customers = 8
	orders := 120
	kills := 1
	if services.All() {
		orders = 400
		kills = 3
	}
	s.setStock(t, "pen", 5*orders)
	ids := make([]string, orders)
	for i := range ids {
		ids[i] = fmt.Sprintf("killed-%d", i)
	}
	var placed atomic.Int64
	var all sync.WaitGroup
	defer all.Wait()
	for c := range customers {
		all.Go(func() {
			for i := c; i < orders && s.order(t, ids[i], "pen", 2); i += customers {
				placed.Add(1)
			}
		})
	}
	for i := range kills { // kill both programs while they are busy
		await(t, "more orders are accepted", func() bool { return placed.Load() >= int64((i+1)*orders/(kills+1)) })
		s.shop.killAndRestart(t)
		for range 2 { // the second kill interrupts the orders that arrived in the meantime
			before := s.inStock(t, "pen")
			await(t, "more orders are packed, or none remain", func() bool {
				left := s.inStock(t, "pen")
				return left < before || left == 3*orders
			})
			s.warehouse.killAndRestart(t)
		}
	}
	all.Wait()
	s.awaitShipped(t, "killed-", ids...)
	assert.Equal(t, 3*orders, s.inStock(t, "pen"))
}

func (s *system) testRedriveUnknownItem(t *testing.T) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{s.rabbit}})
	require.NoError(t, err)
	defer func() { assert.NoError(t, broker.Close(t.Context())) }()
	dead := broker.DeadLetters("orders.dead")

	s.order(t, "odd", "unicorn", 1)
	var letters []*deadletter.Letter
	await(t, "the order is a dead letter", func() bool {
		letters, _, err = deadletter.List(t.Context(), dead, deadletter.Query{})
		return assert.NoError(t, err) && len(letters) == 1
	})
	assert.Equal(t, "odd", letters[0].Message.ID)
	assert.Equal(t, "unknown item: unicorn", letters[0].Cause)

	s.setStock(t, "unicorn", 1)
	result, err := deadletter.Redrive(t.Context(), dead, deadletter.Filter{Cause: "unicorn"}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, deadletter.Result{Done: 1}, result)
	s.awaitShipped(t, "odd", "odd")
}

func (s *system) testRedriveOutOfStock(t *testing.T) {
	s.order(t, "dark", "lamp", 2)
	page := "/settle?source=" + url.QueryEscape(`postgres: table "jobs", group "parcels"`)
	await(t, "the page shows the job with its reason", func() bool {
		_, body := s.warehouse.request(t, http.MethodGet, "operators", page, "")
		return strings.Contains(body, "out of stock: lamp")
	})
	s.setStock(t, "lamp", 2)
	code, body := s.warehouse.request(t, http.MethodPost, "operators", page, "do=send+back")
	require.Equal(t, http.StatusSeeOther, code, body)
	s.awaitShipped(t, "dark", "dark")
	assert.Zero(t, s.inStock(t, "lamp"))
}
