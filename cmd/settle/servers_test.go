package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// source is a queue that a test consumes and publishes to.
type source interface {
	settle.Source
	settle.Publisher
}

var names atomic.Int64

// uniqueName returns a queue or table name that no other test uses.
func uniqueName() string { return fmt.Sprintf("cli_%d_%d", os.Getpid(), names.Add(1)) }

// eachServer runs a test on every database, on RabbitMQ and on Pulsar. The test receives the flags
// that connect the command to the server, and a new queue with its name.
func eachServer(t *testing.T, test func(t *testing.T, flags []string, queue string, q source)) {
	eachDatabaseIn(t, sqltest.ExtendedOnMySQL, test) // keeps the command on MariaDB in make check
	rabbits := []services.Service{services.Rabbit}
	if services.All() { // the command has no version-specific code; package rabbit tests each version
		rabbits = append(rabbits, services.Rabbit310)
	}
	for _, s := range rabbits {
		t.Run(string(s), func(t *testing.T) {
			t.Parallel()
			onRabbit(t, services.URL(t, s), test)
		})
	}
	t.Run("pulsar", func(t *testing.T) {
		t.Parallel()
		onPulsar(t, services.URL(t, services.Pulsar), services.PulsarToken(t), test)
	})
}

// eachDatabase is like eachServer, but runs the test only on the SQL databases. Each test gets an empty
// database, because the command discovers tables that other tests or a benchmark have left.
func eachDatabase(t *testing.T, test func(t *testing.T, flags []string, queue string, q source)) {
	eachDatabaseIn(t, sqltest.LongOnMariaDB, test)
}

// eachDatabaseIn is like eachDatabase, with other tiers for the databases.
func eachDatabaseIn(t *testing.T, tiers services.Tiers, test func(t *testing.T, flags []string, queue string, q source)) {
	t.Run("sqlite", func(t *testing.T) {
		t.Parallel()
		file := filepath.Join(t.TempDir(), "app.db")
		db, err := sqlite.Open(file, sqlite.Options{}) // creates the file in WAL mode
		require.NoError(t, err)
		require.NoError(t, errors.Join(db.SQL().Ping(), db.Close()))
		onTable(t, "sqlite:"+file, test)
	})
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel()
			url := sqltest.NewDatabase(t, kind)
			if kind != sqltest.Postgres {
				url = "mysql:" + url
			}
			onTable(t, url, test)
		})
	}
}

func onTable(t *testing.T, url string, test func(*testing.T, []string, string, source)) {
	kind, address, err := parseURL(url)
	require.NoError(t, err)
	db, end, err := openEngine(kind, address)
	require.NoError(t, err)
	defer func() { assert.NoError(t, end()) }()
	table := uniqueName()
	q := engine.NewQueue(db, sqlq.Standard(table, "orders"))
	require.NoError(t, q.CreateTable(t.Context()))
	defer func() {
		_, err := db.DB.Exec(t.Context(), "DROP TABLE "+table)
		assert.NoError(t, err)
	}()
	test(t, []string{"-url", url, "-table", table}, "orders", q)
}

func onRabbit(t *testing.T, url string, test func(*testing.T, []string, string, source)) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}})
	require.NoError(t, err)
	defer broker.Close(t.Context())
	queue := uniqueName()
	defer func() {
		c, err := amqp.Dial(url)
		require.NoError(t, err)
		defer c.Close()
		ch, err := c.Channel()
		require.NoError(t, err)
		for _, name := range []string{queue, queue + deadSuffix} {
			_, err = ch.QueueDelete(name, false, false, false)
			assert.NoError(t, err)
		}
	}()
	test(t, []string{"-url", url}, queue, struct {
		settle.Source
		settle.Publisher
	}{
		&rabbit.QuorumQueue{Broker: broker, Queue: queue, DeclareTopology: true, Delay: rabbit.NoDelay{}},
		&rabbit.Publisher{Broker: broker, RoutingKey: queue},
	})
}

func onPulsar(t *testing.T, url, token string, test func(*testing.T, []string, string, source)) {
	broker, err := pulsar.New(pulsar.Config{URL: url, Token: token})
	require.NoError(t, err)
	defer broker.Close(t.Context())
	topic := services.PulsarTopic(uniqueName())
	defer func() {
		for _, name := range []string{topic, topic + deadSuffix} {
			_, err := services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/"+name+"?force=true", nil)
			assert.NoError(t, err)
		}
	}()
	test(t, []string{"-url", url, "-token", token, "-subscription", "billing"}, topic, struct {
		settle.Source
		settle.Publisher
	}{
		&pulsar.Subscription{Broker: broker, Topic: topic, SubscriptionName: "billing"},
		&pulsar.Publisher{Broker: broker, Topic: topic},
	})
}

// decodeAll decodes the sequence of values that a command printed with -json.
func decodeAll[T any](t *testing.T, out string) (all []T) {
	t.Helper()
	for d := json.NewDecoder(strings.NewReader(out)); d.More(); {
		var v T
		require.NoError(t, d.Decode(&v))
		all = append(all, v)
	}
	return all
}

// Follows an operator through an incident: group the dead letters by cause, inspect one, redrive
// those that timed out, and delete the remaining one.
func TestDead_ListsRedrivesAndDeletesOnEveryServer(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, flags []string, queue string, q source) {
		dead := queue + deadSuffix
		settle := func(args ...string) string { return mustCall(t, append(flags[:len(flags):len(flags)], args...)...) }
		seedDeadLetters(t, q, dead, "!order 10031: timeout", "order 10032: the customer is unknown", "!order 10033: timeout")

		groups := decodeAll[causeGroup](t, settle("dead", "list", "-json", dead))
		require.Len(t, groups, 2)
		assert.Equal(t, "order …: timeout", groups[0].Cause)
		assert.Equal(t, 2, groups[0].Letters)
		assert.Contains(t, groups[0].From, queue)

		one := decodeAll[letter](t, settle("dead", "show", "-json", dead, groups[1].Example))[0]
		assert.Equal(t, "order 10032: the customer is unknown", one.Cause)
		assert.Equal(t, one.Cause, *one.Body)
		assert.Equal(t, "customer-7", one.Key)
		assert.Equal(t, "eu", one.Headers["tenant"])

		first := call(t, "", append(flags[:len(flags):len(flags)], "dead", "list", "-each", "-limit", "2", dead)...)
		assert.Equal(t, 3, strings.Count(first.out, "\n"), first.out)
		_, after, more := strings.Cut(first.errs, "-after ")
		require.True(t, more, first.errs)
		rest := decodeAll[letter](t, settle("dead", "list", "-each", "-json", "-after", strings.TrimSpace(after), dead))
		require.Len(t, rest, 1)
		assert.NotContains(t, first.out, rest[0].Cause)

		assert.Equal(t, "2 dead letters redriven\n", settle("dead", "redrive", "-cause", "order …: timeout", dead))
		depth := decodeAll[map[string]any](t, settle("depth", "-json", queue))[0]
		ready := depth["ready"]
		if ready == nil { // this server reports only the total of unsettled messages
			ready = depth["unsettled"]
		}
		assert.EqualValues(t, 2, ready)
		assert.EqualValues(t, 1, depth["dead"])
		var bodies []string
		for _, m := range decodeAll[letter](t, settle("tail", "-json", queue)) {
			bodies = append(bodies, *m.Body)
		}
		assert.ElementsMatch(t, []string{"!order 10031: timeout", "!order 10033: timeout"}, bodies)

		assert.Equal(t, "1 dead letter deleted\n", settle("dead", "delete", "-yes", dead, one.ID))
		assert.Empty(t, settle("dead", "list", dead))
	})
}

// The output of `dead list -json` serves as a backup. After the dead letters are deleted, publishing
// that output restores their bodies and metadata.
func TestPublish_RestoresExportedDeadLettersOnEveryServer(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, flags []string, queue string, q source) {
		dead := queue + deadSuffix
		seedDeadLetters(t, q, dead, "a reason", "\xff\x00")
		args := func(args ...string) []string { return append(flags[:len(flags):len(flags)], args...) }
		copies := mustCall(t, args("dead", "list", "-each", "-limit", "0", "-json", dead)...)
		assert.Equal(t, "2 dead letters deleted\n", mustCall(t, args("dead", "delete", "-all", "-yes", dead)...))
		a := call(t, copies, args("publish", "-messages", queue)...)
		require.Zero(t, a.code, a.errs)
		assert.Equal(t, "2 messages published\n", a.out)
		back := decodeAll[letter](t, mustCall(t, args("tail", "-json", queue)...))
		require.Len(t, back, 2)
		for i, l := range decodeAll[letter](t, copies) {
			assert.Equal(t, l.Body, back[i].Body)
			assert.Equal(t, l.Bytes, back[i].Bytes)
			assert.Equal(t, l.Key, back[i].Key)
			assert.Equal(t, l.Headers, back[i].Headers)
			assert.Equal(t, []string{"request-9", "order.created", "text/plain"}, []string{back[i].CorrelationID, back[i].Type, back[i].ContentType})
		}
	})
}
