package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// work holds a service's settings.
type work struct {
	db, queue string
	at        gap // the crash point
}

// service accepts orders, relays their events and handles them. In production these are usually
// separate processes.
type service struct {
	work
	broker *rabbit.Broker
	out    io.Writer
	files  *sqlite.DB
	box    *outbox.Box
	app    *app.App[*sqlite.Queue]
}

type order struct {
	ID   int64
	Item string
}

// open creates the tables and the queues.
func open(ctx context.Context, broker *rabbit.Broker, w work, out io.Writer) (*service, error) {
	files, err := sqlite.Open(w.db, sqlite.Options{})
	if err != nil {
		return nil, err
	}
	s := &service{work: w, broker: broker, out: out, files: files, box: outbox.New(files, outbox.Standard("outbox"), outbox.Options{})}
	s.app = app.New(files, app.Config{})
	_, err = files.SQL().ExecContext(ctx, `
		CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY AUTOINCREMENT, item TEXT NOT NULL);
		CREATE TABLE IF NOT EXISTS shipments (order_id INTEGER NOT NULL, item TEXT NOT NULL)`)
	if err == nil {
		err = s.app.Migrate(ctx, s.box.Migrations())
	}
	if err == nil { // declare the queues before publishing; they expire a minute after the example exits
		err = broker.Declare(ctx, rabbit.Topology{Queues: []rabbit.Queue{
			{Name: w.queue, Kind: rabbit.Classic, Expires: time.Minute},
			{Name: w.queue + ".dead", Kind: rabbit.Classic, Expires: time.Minute},
		}})
	}
	if err != nil {
		return nil, errors.Join(err, files.Close())
	}
	return s, nil
}

func (s *service) close() error { return s.files.Close() }

// serve runs the service, orders the items, and returns when every event is marked.
func (s *service) serve(ctx context.Context, items ...string) (err error) {
	s.app.Runtime.Add(&outbox.Relay{
		Box:       s.box,
		Publisher: deadly{&rabbit.Publisher{Broker: s.broker}, s.at},
		Done:      outbox.OnMark,
		Lease:     time.Second, // how long a crashed relay's records stay claimed
	})
	// A service would use broker.Jobs and keep MaxCrashes. Both declare queues that would outlive this example.
	orders := &rabbit.ClassicQueue{Broker: s.broker, Queue: s.queue}
	s.app.Consume(orders, 1, settle.JSON(s.ship), app.With(settle.Options{
		Middleware: []settle.Middleware{s.box.Middleware()},
		MaxCrashes: app.Off,
		Backoff:    settle.Backoff{Max: time.Minute}, // this source holds its delays in memory
	}))
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		defer stop()
		ended <- s.app.Run(ctx)
	}()
	defer func() {
		stop()
		err = errors.Join(err, <-ended)
	}()

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	endpoint := &http.Server{Handler: http.HandlerFunc(s.take), ReadHeaderTimeout: 5 * time.Second}
	go func() { _ = endpoint.Serve(listener) }()
	defer endpoint.Close()
	for _, item := range items {
		if err := place(ctx, "http://"+listener.Addr().String()+"/orders", item); err != nil {
			return err
		}
	}
	return s.wait(ctx)
}

// place sends an order as a customer would.
func place(ctx context.Context, url, item string) error {
	body, err := json.Marshal(order{Item: item})
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusCreated {
		return fmt.Errorf("placing the order: %s", response.Status)
	}
	return nil
}

// take is the HTTP handler. It stores an order and its event atomically.
func (s *service) take(w http.ResponseWriter, r *http.Request) {
	var o order
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<16)).Decode(&o); err != nil || o.Item == "" {
		http.Error(w, "invalid order", http.StatusBadRequest)
		return
	}
	if err := s.store(r.Context(), &o); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	s.box.Wake() // committed: make the relay poll immediately
	w.WriteHeader(http.StatusCreated)
}

func (s *service) store(ctx context.Context, o *order) error {
	tx, err := s.files.SQL().BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // a no-op after Commit
	result, err := tx.ExecContext(ctx, "INSERT INTO orders (item) VALUES (?)", o.Item)
	if err != nil {
		return err
	}
	if o.ID, err = result.LastInsertId(); err != nil {
		return err
	}
	body, err := json.Marshal(o)
	if err != nil {
		return err
	}
	if err := s.box.Record(ctx, sqlite.Tx(tx), settle.Message{To: s.queue, Body: body}); err != nil {
		return err
	}
	return tx.Commit()
}

// ship is the consumer's handler. Its record is marked when it returns an Ack.
func (s *service) ship(ctx context.Context, o order, _ *settle.Delivery) settle.Outcome {
	if _, err := s.files.SQL().ExecContext(ctx, "INSERT INTO shipments (order_id, item) VALUES (?, ?)", o.ID, o.Item); err != nil {
		return settle.RetryAfter(100*time.Millisecond, err)
	}
	s.at.die(handled)
	return settle.Ack()
}

// wait blocks until every record is sent and marked.
func (s *service) wait(ctx context.Context) error {
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for {
		counts, err := s.box.Count(ctx)
		if err != nil || counts.Waiting == 0 {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// report prints the number of orders, shipments and marked events.
func (s *service) report(ctx context.Context, when string) error {
	var orders, shipped, twice, marked int
	err := s.files.SQL().QueryRowContext(ctx, `SELECT
		(SELECT count(*) FROM orders),
		(SELECT count(DISTINCT order_id) FROM shipments),
		(SELECT count(*) FROM (SELECT 1 FROM shipments GROUP BY order_id HAVING count(*) > 1)),
		(SELECT count(*) FROM outbox WHERE processed_at IS NOT NULL)`).Scan(&orders, &shipped, &twice, &marked)
	if err == nil {
		_, err = fmt.Fprintf(s.out, "%s: orders %d, shipped %d, shipped twice %d, events marked %d\n", when, orders, shipped, twice, marked)
	}
	return err
}
