//go:build !basic

package soak

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// backend is an app with one queue, its dead-letter queue and the faults that can be injected into its server.
type backend struct {
	name      string
	source    settle.Source
	app       *app.Base
	dead      settle.Source // the dead-letter queue
	publisher settle.Publisher
	line      *faults.Line // proxies all connections of the service; nil if there are none
	faults    []fault
	close     func()
	workload  *workload
}

// fault is a failure to inject. begin and end block until they have taken effect. After end, the
// server works again.
type fault struct {
	name       string
	begin, end func()
}

var quiet = slog.New(slog.DiscardHandler)

// oddAck is the condition of a trigger that rejects the acks of some rows.
const oddAck = "OLD.id % 20 = 0 AND NEW.processed_at IS NOT NULL"

func open(t *testing.T) []*backend {
	for _, s := range []services.Service{services.RabbitSoak, services.PulsarSoak} {
		faults.Exclusive(t, string(s)) // the history checker kills them too
	}
	return []*backend{
		openRabbit(t, "quorum"), openRabbit(t, "classic"), openPulsar(t), openKafka(t),
		openPostgres(t), openMySQL(t, services.MySQLSoak), openMySQL(t, services.MariaDBSoak), openSQLite(t),
	}
}

// networkFaults returns the faults of the network between the service and a server.
func networkFaults(l *faults.Line) []fault {
	return []fault{
		{"severed", func() { l.Sever() }, func() {}},
		{"refused", func() {
			l.Refuse()
			l.Sever()
		}, l.Restore},
		{"parted", l.Blackhole, func() {
			l.Restore()
			l.Sever()
		}},
		{"slow", func() { l.Delay(50 * time.Millisecond) }, l.Restore},
	}
}

// processFaults returns the faults that kill or restart a server.
func processFaults(t *testing.T, s services.Service) []fault {
	return []fault{
		{"killed", func() { services.Kill(t, s) }, func() { services.Start(t, s) }},
		{"restarted", func() { services.Restart(t, s) }, func() {}},
	}
}

func openRabbit(t *testing.T, kind string) *backend {
	const s = services.RabbitSoak
	services.Start(t, s)
	url := services.URL(t, s)
	line := faults.Proxy(t, url)
	broker, err := rabbit.New(rabbit.Config{URLs: []string{line.URL()}, Heartbeat: 2 * time.Second, Logger: quiet})
	require.NoError(t, err)
	name := fmt.Sprintf("soak.%s.%d", kind, time.Now().UnixNano())
	p := &backend{
		name: "rabbit, " + kind, line: line,
		publisher: &rabbit.Publisher{Broker: broker, RoutingKey: name},
		close:     func() { closeBroker(t, broker.Close) },
	}
	if kind == "quorum" {
		p.useBroker(broker.Jobs(name))
		p.dead = &rabbit.QuorumQueue{Broker: broker, Queue: name + ".dead", DeclareTopology: true}
	} else {
		// This queue stores no delays, and retries immediately.
		immediate := app.With(settle.Options{Backoff: settle.Backoff{Base: app.Off}, MaxCrashes: app.Off})
		p.useBroker(&rabbit.ClassicQueue{Broker: broker, Queue: name, DeclareTopology: true}, immediate)
		p.dead = &rabbit.ClassicQueue{Broker: broker, Queue: name + ".dead", DeclareTopology: true}
	}
	topology, err := broker.Jobs(name).Topology(settle.Options{MaxAttempts: maxAttempts, MaxCrashes: 3, DeadLetter: name + ".dead"})
	require.NoError(t, err)
	t.Cleanup(func() {
		conn, err := amqp.Dial(url)
		if err != nil {
			return
		}
		defer conn.Close()
		if ch, err := conn.Channel(); err == nil {
			for _, q := range topology.Queues {
				_, _ = ch.QueueDelete(q.Name, false, false, false)
			}
			for _, e := range topology.Exchanges {
				_ = ch.ExchangeDelete(e.Name, false, false)
			}
		}
	})
	p.faults = networkFaults(line)
	if kind == "quorum" { // both queue kinds share a server, so only one of them kills it
		return p
	}
	ctl := func(arguments ...string) func() { return func() { services.Ctl(t, s, arguments...) } }
	permit := ctl("set_permissions", "-p", "/", "guest", ".*", ".*", ".*")
	unlimit := ctl("set_vhost_limits", "-p", "/", `{"max-connections": -1}`)
	permit() // permissions and limits persist, and the last run may have been killed during a fault
	unlimit()
	p.faults = append(append(p.faults, processFaults(t, s)...),
		fault{"an alarm", ctl("set_vm_memory_high_watermark", "0.00001"), ctl("set_vm_memory_high_watermark", "0.6")},
		fault{"no rights", ctl("clear_permissions", "-p", "/", "guest"), permit},
		fault{"a limit of connections", func() {
			ctl("set_vhost_limits", "-p", "/", `{"max-connections": 0}`)()
			line.Sever()
		}, unlimit},
	)
	return p
}

func openPulsar(t *testing.T) *backend {
	const s = services.PulsarSoak
	services.Start(t, s)
	line := faults.ProxyAt(t, services.PulsarProxy(t, s), services.URL(t, s))
	broker, err := pulsar.New(pulsar.Config{URL: line.URL(), Listener: "proxied", KeepAlive: 2 * time.Second, Logger: quiet})
	require.NoError(t, err)
	name := fmt.Sprintf("soak-%d", time.Now().UnixNano())
	unload := func() {
		request, err := http.NewRequest(http.MethodPut, services.PulsarAdmin(t, s)+"/admin/v2/persistent/public/default/"+name+"/unload", nil)
		require.NoError(t, err)
		request.Close = true
		if response, err := http.DefaultClient.Do(request); err == nil {
			response.Body.Close()
		}
	}
	source := broker.Jobs(name, "soak")
	p := &backend{
		name: "pulsar", line: line,
		dead:      &pulsar.Subscription{Broker: broker, Topic: source.DeadLetterName(), SubscriptionName: "soak"},
		publisher: &pulsar.Publisher{Broker: broker, Topic: name},
		close:     func() { closeBroker(t, broker.Close) },
		faults:    append(append(networkFaults(line), processFaults(t, s)...), fault{"unloaded", unload, func() {}}),
	}
	p.useBroker(source)
	return p
}

// openKafka uses the server of the other tests, so it has only network faults.
func openKafka(t *testing.T) *backend {
	address := services.URLs(t, services.Kafka)[0]
	line := faults.Proxy(t, address)
	viaProxy := kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, line.Addr())
	})
	broker, err := kafka.New(kafka.Config{Brokers: []string{address}, ClientOptions: []kgo.Opt{viaProxy}, Logger: quiet})
	require.NoError(t, err)
	name := fmt.Sprintf("soak-%d", time.Now().UnixNano())
	source := broker.Jobs(name, name)
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(address))
	require.NoError(t, err)
	t.Cleanup(func() {
		_, _ = admin.DeleteTopics(context.Background(), name, source.RetryTopic, source.RedriveTopic, source.DeadLetterName(), name+"."+source.Group+".checkpoints")
		admin.Close()
	})
	created, err := admin.CreateTopics(t.Context(), 3, -1, nil, name, source.DeadLetterName())
	require.NoError(t, err)
	require.NoError(t, created.Error())
	p := &backend{
		name: "kafka", line: line,
		dead:      &kafka.Subscription{Broker: broker, Topic: source.DeadLetterName(), Group: name + "-dead"},
		publisher: &kafka.Publisher{Broker: broker, Topic: name},
		close:     func() { closeBroker(t, broker.Close) },
		faults:    networkFaults(line),
	}
	p.useBroker(source)
	return p
}

func openPostgres(t *testing.T) *backend {
	const s = services.PostgresSoak
	services.Start(t, s)
	admin := services.URL(t, s)
	name := fmt.Sprintf("soak_%d", time.Now().UnixNano())
	do := func(statements ...string) {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		conn, err := pgx.Connect(ctx, admin)
		require.NoError(t, err)
		defer conn.Close(ctx)
		for _, one := range statements {
			_, err := conn.Exec(ctx, one)
			require.NoError(t, err, one)
		}
	}
	do("CREATE ROLE "+name+" LOGIN PASSWORD 'soak'", "CREATE SCHEMA "+name+" AUTHORIZATION "+name)
	t.Cleanup(func() { do("DROP SCHEMA "+name+" CASCADE", "DROP ROLE "+name) })
	line := faults.Proxy(t, strings.Replace(admin, "settle:settle@", name+":soak@", 1))
	db, err := postgres.Open(line.URL(), postgres.Options{MaxConns: 12})
	require.NoError(t, err)
	table := name + ".jobs"
	p := &backend{
		name: "postgres", line: line, close: func() { _ = db.Close() },
		faults: append(append(networkFaults(line), processFaults(t, s)...),
			fault{"no rights", func() { do("ALTER TABLE " + table + " OWNER TO settle") }, func() { do("ALTER TABLE " + table + " OWNER TO " + name) }},
			fault{"a limit of connections", func() {
				do("ALTER ROLE " + name + " CONNECTION LIMIT 1")
				line.Sever()
			}, func() { do("ALTER ROLE " + name + " CONNECTION LIMIT -1") }},
			fault{"read-only", func() {
				do("ALTER ROLE " + name + " SET default_transaction_read_only = on")
				line.Sever()
			}, func() {
				do("ALTER ROLE " + name + " RESET default_transaction_read_only")
				line.Sever()
			}},
			fault{"refused rows", func() {
				do("CREATE FUNCTION "+name+".odd() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF "+oddAck+" THEN RAISE EXCEPTION 'odd'; END IF; RETURN NEW; END $$",
					"CREATE TRIGGER odd BEFORE UPDATE ON "+table+" FOR EACH ROW EXECUTE FUNCTION "+name+".odd()")
			}, func() { do("DROP FUNCTION " + name + ".odd() CASCADE") }},
		),
	}
	useTable(t, p, db) // in the role's own schema
	return p
}

func openMySQL(t *testing.T, s services.Service) *backend {
	services.Start(t, s)
	admin := services.URL(t, s)
	name := fmt.Sprintf("soak_%d", time.Now().UnixNano())
	do := func(statements ...string) {
		db, err := sql.Open("mysql", admin)
		require.NoError(t, err)
		defer db.Close()
		for _, one := range statements {
			_, err := db.Exec(one)
			require.NoError(t, err, one)
		}
	}
	grant := "GRANT ALL ON " + name + ".* TO " + name
	do("CREATE DATABASE "+name, "CREATE USER "+name+" IDENTIFIED BY 'soak'", grant)
	t.Cleanup(func() { do("DROP DATABASE "+name, "DROP USER "+name) })
	line := faults.Proxy(t, strings.Replace(strings.Replace(admin, "settle:settle@", name+":soak@", 1), ")/settle", ")/"+name, 1))
	db, err := mysql.Open(line.URL(), mysql.Options{MaxConns: 12})
	require.NoError(t, err)
	p := &backend{
		name: string(s), line: line, close: func() { _ = db.Close() },
		faults: append(append(networkFaults(line), processFaults(t, s)...),
			fault{"no rights", func() {
				do("REVOKE ALL ON " + name + ".* FROM " + name)
				line.Sever()
			}, func() {
				do(grant)
				line.Sever()
			}},
			fault{"refused rows", func() {
				do("CREATE TRIGGER " + name + ".odd BEFORE UPDATE ON " + name + ".jobs FOR EACH ROW BEGIN IF " + oddAck + " THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'odd'; END IF; END")
			}, func() { do("DROP TRIGGER " + name + ".odd") }},
		),
	}
	useTable(t, p, db)
	return p
}

func openSQLite(t *testing.T) *backend {
	file := filepath.Join(t.TempDir(), "soak.db")
	db, err := sqlite.Open(file, sqlite.Options{BusyTimeout: time.Second})
	require.NoError(t, err)
	other, err := sql.Open("sqlite", "file:"+file+"?_pragma=busy_timeout(30000)")
	require.NoError(t, err)
	other.SetMaxOpenConns(1)
	do := func(one string) func() {
		return func() {
			_, err := other.Exec(one)
			require.NoError(t, err, one)
		}
	}
	p := &backend{
		name: "sqlite", close: func() {
			_ = other.Close()
			_ = db.Close()
		},
		faults: []fault{
			{"locked", do("BEGIN IMMEDIATE"), do("ROLLBACK")},
			{"refused rows", do("CREATE TRIGGER odd BEFORE UPDATE ON jobs WHEN " + oddAck + " BEGIN SELECT RAISE(ABORT, 'odd'); END"), do("DROP TRIGGER odd")},
		},
	}
	useTable(t, p, db)
	return p
}

// useTable makes the backend an app on db, with one queue.
func useTable[Q app.Queue](t *testing.T, p *backend, db app.DB[Q]) {
	a := app.New(db, app.Config{Logger: quiet})
	require.NoError(t, a.Migrate(t.Context()))
	q := a.Queue(p.name, workers)
	p.app = a.Base
	p.source = q
	p.publisher = q
	p.dead = a.EnqueueOnly(p.name + ".dead")
}

// useBroker makes the backend an app without a database, which consumes source.
func (p *backend) useBroker(source settle.Source, options ...app.Option) {
	p.app = app.NewWithoutDB(app.Config{Logger: quiet})
	p.app.Consume(source, workers, p.app.Router.Handler(), options...)
	p.source = source
}

// closeBroker allows a minute for closing a broker, because the last fault may have been a restart.
// Pulsar's Close times out sooner, so it is retried.
func closeBroker(t *testing.T, end func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err := end(ctx)
	for errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		t.Log(err)
		err = end(ctx)
	}
	if err != nil {
		t.Fatalf("%v; remaining goroutines: %v", err, goleak.Find())
	}
}
