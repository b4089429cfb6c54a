package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"strconv"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// longQueue is an empty queue for a long run.
type longQueue struct {
	source    settle.Source
	publisher settle.Publisher
	size      func(context.Context) (string, error) // describes the storage used on the server
	end       func()                                // optional cleanup
}

var longPlaces = []struct {
	part, name string
	open       func(context.Context) (longQueue, error)
}{
	{"sqlite", "SQLite", longSQLite},
	{"postgres", "PostgreSQL", longPostgres},
	{"mysql", "MySQL", configuredMySQL.long},
	{"mariadb", "MariaDB", configuredMariaDB.long},
	{"classic", "RabbitMQ, classic", longRabbit("classic")},
	{"quorum", "RabbitMQ, quorum", longRabbit("quorum")},
	{"pulsar", "Pulsar", longPulsar},
}

func longSQLite(ctx context.Context) (longQueue, error) {
	path, remove, err := file()
	if err != nil {
		return longQueue{}, err
	}
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return longQueue{end: remove}, err
	}
	queue := db.Queue(sqlq.Standard("jobs", "bench"))
	size := func(context.Context) (string, error) {
		data, err := os.Stat(path)
		if err != nil {
			return "", err
		}
		wal, err := os.Stat(path + "-wal")
		if err != nil {
			return "", err
		}
		return fmt.Sprintf("file %s, WAL %s", megabytes(data.Size()), megabytes(wal.Size())), nil
	}
	return longQueue{queue, queue, size, func() {
		db.Close()
		remove()
	}}, queue.CreateTable(ctx)
}

func longPostgres(ctx context.Context) (longQueue, error) {
	db, queue, pool, _, err := postgresQueue(ctx, 0, sqlq.Lease{})
	if err != nil {
		return longQueue{}, err
	}
	size := func(ctx context.Context) (string, error) {
		var rows, indexes, dead int64
		err := pool.QueryRow(ctx, "SELECT pg_table_size(relid), pg_indexes_size(relid), n_dead_tup FROM pg_stat_user_tables WHERE relid = 'bench_jobs'::regclass").Scan(&rows, &indexes, &dead)
		return fmt.Sprintf("table %s, indexes %s, dead tuples %d", megabytes(rows), megabytes(indexes), dead), err
	}
	return longQueue{queue, queue, size, func() {
		db.Close()
		pool.Close()
	}}, nil
}

func (s mysqlServer) long(ctx context.Context) (longQueue, error) {
	db, queue, err := s.queue(ctx, 0, sqlq.Lease{})
	if err != nil {
		return longQueue{}, err
	}
	spaces := map[string]string{"mysql": "INNODB_TABLESPACES", "mariadb": "INNODB_SYS_TABLESPACES"}[s.name]
	size := func(ctx context.Context) (string, error) {
		var space, history int64
		err := db.SQL().QueryRowContext(ctx, "SELECT (SELECT FILE_SIZE FROM information_schema."+spaces+" WHERE NAME = CONCAT(DATABASE(), '/bench_jobs')), "+
			"(SELECT `COUNT` FROM information_schema.INNODB_METRICS WHERE NAME = 'trx_rseg_history_len')").Scan(&space, &history)
		return fmt.Sprintf("table and indexes %s, history list %d", megabytes(space), history), err
	}
	return longQueue{queue, queue, size, func() { db.Close() }}, nil
}

func longRabbit(kind string) func(context.Context) (longQueue, error) {
	return func(context.Context) (longQueue, error) {
		s, err := findRabbit()
		if err != nil {
			return longQueue{}, err
		}
		queue, _, end, err := s.declare(kind)
		if err != nil {
			return longQueue{}, err
		}
		b, err := rabbit.New(rabbit.Config{URLs: []string{s.url}, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return longQueue{end: end}, err
		}
		return longQueue{rabbitSource(b, kind, queue, false), &rabbit.Publisher{Broker: b, RoutingKey: queue}, rabbitMemory, func() {
			b.Close(context.Background())
			end()
		}}, nil
	}
}

// rabbitMemory returns the node's memory use. AMQP does not expose it, so it is known only for a node
// that the scripts started.
func rabbitMemory(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "bash", "../scripts/services.sh", "ctl", "rabbit", "eval", "erlang:memory(total).").Output()
	if err != nil {
		return "memory unknown", ctx.Err()
	}
	n, err := strconv.ParseInt(string(bytes.TrimSpace(out)), 10, 64)
	return "memory " + megabytes(n), err
}

func longPulsar(ctx context.Context) (longQueue, error) {
	s, err := findPulsar()
	if err != nil {
		return longQueue{}, err
	}
	topic, err := s.emptyTopic(ctx)
	if err != nil {
		return longQueue{}, err
	}
	b, err := s.broker()
	if err != nil {
		return longQueue{}, err
	}
	size := func(ctx context.Context) (string, error) {
		if s.admin == "" {
			return "storage unknown", nil
		}
		var stats struct{ StorageSize int64 }
		text, err := s.ask(ctx, http.MethodGet, "persistent/public/default/"+topic+"/stats")
		if err == nil {
			err = json.Unmarshal(text, &stats)
		}
		return "storage " + megabytes(stats.StorageSize), err
	}
	return longQueue{pulsarSource(b, topic), &pulsar.Publisher{Broker: b, Topic: topic}, size, func() {
		b.Close(context.Background())
		s.drop(topic)
	}}, nil
}
