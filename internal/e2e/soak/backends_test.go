package soak

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/faults"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// backend is a queue, its dead-letter queue and the faults that can be injected into its server.
type backend struct {
	name       string
	source     settle.Source
	deadLetter string
	dead       settle.Source // the dead-letter queue
	publisher  settle.Publisher
	line       *faults.Line // proxies all connections of the service; nil if there are none
	faults     []fault
	close      func()
	workload   *workload
}

// fault is a failure to inject. begin and end block until they have taken effect. After end, the
// server works again.
type fault struct {
	name       string
	begin, end func()
}

var quiet = slog.New(slog.DiscardHandler)

func open(t *testing.T) []*backend {
	return []*backend{openRabbit(t, "classic"), openRabbit(t, "quorum"), openPulsar(t), openPostgres(t), openMySQL(t, services.MySQLSoak), openMySQL(t, services.MariaDBSoak), openSQLite(t)}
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
		name: "rabbit, " + kind, deadLetter: name + ".dead", line: line,
		publisher: &rabbit.Publisher{Broker: broker, RoutingKey: name},
		close:     func() { closeBroker(t, broker.Close) },
	}
	if kind == "quorum" {
		p.source = &rabbit.QuorumQueue{Broker: broker, Queue: name, DeclareTopology: true}
		p.dead = &rabbit.QuorumQueue{Broker: broker, Queue: name + ".dead", DeclareTopology: true}
	} else {
		p.source = &rabbit.ClassicQueue{Broker: broker, Queue: name, DeclareTopology: true}
		p.dead = &rabbit.ClassicQueue{Broker: broker, Queue: name + ".dead", DeclareTopology: true}
	}
	t.Cleanup(func() {
		conn, err := amqp.Dial(url)
		if err != nil {
			return
		}
		defer conn.Close()
		if ch, err := conn.Channel(); err == nil {
			_, _ = ch.QueueDelete(name, false, false, false)
			_, _ = ch.QueueDelete(name+".dead", false, false, false)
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
	return &backend{
		name: "pulsar", deadLetter: name + "-dead", line: line,
		source:    &pulsar.Subscription{Broker: broker, Topic: name, SubscriptionName: "soak"},
		dead:      &pulsar.Subscription{Broker: broker, Topic: name + "-dead", SubscriptionName: "soak"},
		publisher: &pulsar.Publisher{Broker: broker, Topic: name},
		close:     func() { closeBroker(t, broker.Close) },
		faults:    append(append(networkFaults(line), processFaults(t, s)...), fault{"unloaded", unload, func() {}}),
	}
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
		name: "postgres", deadLetter: "dead", line: line, close: func() { _ = db.Close() },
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
				do("CREATE FUNCTION "+name+".odd() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF OLD.id % 20 = 0 THEN RAISE EXCEPTION 'odd'; END IF; RETURN OLD; END $$",
					"CREATE TRIGGER odd BEFORE DELETE ON "+table+" FOR EACH ROW EXECUTE FUNCTION "+name+".odd()")
			}, func() { do("DROP FUNCTION " + name + ".odd() CASCADE") }},
		),
	}
	p.table(t, "jobs", func(t sqlq.Table) queue { return db.Queue(t) }) // in the role's own schema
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
		name: string(s), deadLetter: "dead", line: line, close: func() { _ = db.Close() },
		faults: append(append(networkFaults(line), processFaults(t, s)...),
			fault{"no rights", func() {
				do("REVOKE ALL ON " + name + ".* FROM " + name)
				line.Sever()
			}, func() {
				do(grant)
				line.Sever()
			}},
			fault{"refused rows", func() {
				do("CREATE TRIGGER " + name + ".odd BEFORE DELETE ON " + name + ".jobs FOR EACH ROW BEGIN IF OLD.id % 20 = 0 THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'odd'; END IF; END")
			}, func() { do("DROP TRIGGER " + name + ".odd") }},
		),
	}
	p.table(t, "jobs", func(t sqlq.Table) queue { return db.Queue(t) })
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
		name: "sqlite", deadLetter: "dead", close: func() {
			_ = other.Close()
			_ = db.Close()
		},
		faults: []fault{
			{"locked", do("BEGIN IMMEDIATE"), do("ROLLBACK")},
			{"refused rows", do("CREATE TRIGGER odd BEFORE DELETE ON jobs WHEN OLD.id % 20 = 0 BEGIN SELECT RAISE(ABORT, 'odd'); END"), do("DROP TRIGGER odd")},
		},
	}
	p.table(t, "jobs", func(t sqlq.Table) queue { return db.Queue(t) })
	return p
}

// queue is the methods that the queues of all databases share.
type queue interface {
	settle.Source
	settle.Publisher
	CreateTable(ctx context.Context) error
}

// table creates the queue and its dead-letter queue as two groups of one table.
func (p *backend) table(t *testing.T, name string, of func(sqlq.Table) queue) {
	q := of(sqlq.Standard(name, p.name))
	require.NoError(t, q.CreateTable(t.Context()))
	p.source = q
	p.publisher = q
	p.dead = of(sqlq.Standard(name, p.deadLetter))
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
