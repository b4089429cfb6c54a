package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// eventHeader carries an event's ID, in the queue and over HTTP.
const eventHeader = "Webhook-Id"

// event is one webhook to deliver.
type event struct {
	id   string
	body []byte
}

// added counts the new and the already known events of a call to enqueue.
type added struct{ fresh, known int }

// enqueue publishes the events that this database has not seen. Recording an event and publishing it
// share one transaction, so a crash leaves both or neither.
func enqueue(ctx context.Context, db *sqlite.DB, queue *sqlite.Queue, events []event) (n added, err error) {
	if _, err := db.SQL().ExecContext(ctx, "CREATE TABLE IF NOT EXISTS events (id TEXT PRIMARY KEY) WITHOUT ROWID"); err != nil {
		return n, err
	}
	tx, err := db.SQL().BeginTx(ctx, nil)
	if err != nil {
		return n, err
	}
	defer tx.Rollback()
	for _, e := range events {
		result, err := tx.ExecContext(ctx, "INSERT INTO events (id) VALUES (?) ON CONFLICT DO NOTHING", e.id)
		if err != nil {
			return n, err
		}
		if rows, err := result.RowsAffected(); err != nil {
			return n, err
		} else if rows == 0 {
			n.known++
			continue
		}
		n.fresh++
		m := settle.Message{Body: e.body, Headers: settle.Headers{eventHeader: e.id}}
		if err := queue.In(tx).Publish(ctx, m); err != nil {
			return n, err
		}
	}
	return n, tx.Commit()
}

// read returns the events of a file, or the sample. A malformed file yields no events.
func read(path, format string) ([]event, error) {
	split := formats[format]
	if split == nil {
		return nil, fmt.Errorf("unknown -format %q; use auto, jsonl or json (json also reads an array)", format)
	}
	if path == "" {
		return sample(), nil
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	lines, err := decodeLines(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	bodies, err := split(lines)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	var all []event
	seen := make(map[string]int)
	for _, body := range bodies {
		all = append(all, event{id: identity(body, seen), body: body})
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s has no events", path)
	}
	return all, nil
}

// identity derives an event's ID from its body. A body that occurs twice in the file gets two IDs.
func identity(body []byte, seen map[string]int) string {
	sum := sha256.Sum256(body)
	id := hex.EncodeToString(sum[:12])
	seen[id]++
	return fmt.Sprintf("%s-%d", id, seen[id])
}

// sample returns the events to deliver when no file is given.
func sample() []event {
	kinds := []string{"order.created", "order.paid", "order.shipped", "order.returned"}
	var all []event
	seen := make(map[string]int)
	for i := range 120 {
		body := fmt.Appendf(nil, `{"event":%q,"order":%d,"amount":"%d.%02d"}`, kinds[i%len(kinds)], 1000+i/len(kinds), 5+i%90, i*37%100)
		all = append(all, event{id: identity(body, seen), body: body})
	}
	return all
}
