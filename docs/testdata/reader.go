// Package reader declares what the manual's Go fragments assume the reader to have written.
// TestFragments_Compile checks each fragment in this package, with this file's imports.
//
// A function named _ declares further names for the page or section in its comment. A fragment imports
// any other package itself.
package reader

import (
	"context"
	"crypto/tls"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	wamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/message/router/middleware"
	"github.com/golang-migrate/migrate/v4"
	migratepgx "github.com/golang-migrate/migrate/v4/database/pgx/v5"
	"github.com/golang-migrate/migrate/v4/source/iofs"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"
	"github.com/pressly/goose/v3/lock"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/health"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleotel"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/settlewatermill"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type (
	Email        struct{ To string }
	Order        struct{ ID, Amount int }
	TransferArgs struct{}
	Exporter     struct{}
	Page         struct{}
	Vector       []float32
	Doc          struct{ Pages []Page }
	Review       struct{ OK bool }
	Payment      struct{ Cents int }
	Reason       struct{}
)

var (
	ctx     context.Context
	err     error
	t       *testing.T
	mux     *http.ServeMux
	db      *postgres.DB
	tx      pgx.Tx
	a       *app.App[*postgres.Queue]
	broker  *rabbit.Broker
	handler settle.Handler
	d       *settle.Delivery

	emails, reports, queue *postgres.Queue
	id, customer           string
	body                   []byte

	Welcome, SendEmail *job.Type[Email]
	Digest             *job.Type[struct{}]
	Transfer           *job.Type[TransferArgs]
	Fulfil             *job.Type[Order]
	Process            *job.Returning[Doc, string]
	Checkout           *job.Returning[Order, string]
	Reviewed           *job.Signal[Review]
	Paid               *job.Signal[Payment]

	sendWelcome   func(context.Context, Email, *settle.Delivery) error
	sendEmail     func(context.Context, Email, *settle.Delivery) error
	send, deliver func(context.Context, Email) error
	ship, bill    func(context.Context, Order, *settle.Delivery) settle.Outcome
)

// ../README.md
func _() {
	var charge func(context.Context, []byte) error
	var ErrRateLimited, ErrDeclined error
	var ship, refund func(context.Context) (string, error)
	var publish func(context.Context, []job.Child[Page, Vector]) (string, error)
}

// app.md
func _() {
	var book func(context.Context, pgx.Tx, TransferArgs) error
}

// batches.md
func _() {
	type Row struct{}
	type File struct{ Rows []Row }
	type Import struct{ ID int }
	var ImportRow *job.Type[Row]
	var ImportFile *job.Type[File]
	var ImportDone, RowsDone, BuildIndex *job.Type[Import]
	var rows []Row
	var batches *batch.Batches
	var b *batch.Batch
	var txRouter *job.TxRouter[pgx.Tx]
	var save func(context.Context, Row) error
	var notify func(ctx context.Context, id int, succeeded, total int) error
	var next settle.PublishFunc
	var to settle.Place
	var msgs []settle.Message
	in := postgres.Tx(tx)
}

// consumers.md
func _() {
	var send func(context.Context, []byte) error
	var saveClicks settle.BatchHandler
}

// dead-letters.md
func _() {
	var rt *settle.Runtime
	var source settle.Source
}

// from-asynq.md
func _() {
	var email Email
}

// from-river.md
func _() {
	type PollArgs struct{ Feed string }
	type QuoteArgs struct{}
	var Poll *job.Type[PollArgs]
	var Quote *job.Type[QuoteArgs]
	var args PollArgs
	var feeds *postgres.Queue
	var fetchPrice func(context.Context, QuoteArgs) (int, error)
	var savePrice func(context.Context, pgx.Tx, int) error
}

// from-temporal.md
func _() {
	var order Order
	var ship func(context.Context) (string, error)
}

// from-watermill.md
func _() {
	var router *message.Router
	var subscriber message.Subscriber
	var publisher message.Publisher
	var bill message.NoPublishHandlerFunc
	var ship message.HandlerFunc
}

// job-record.md
func _() {
	var filter sqlq.JobFilter
	var page sqlq.JobPage
}

// jobs.md
func _() {
	type ExportArgs struct{ Pages []string }
	type ReportArgs = ExportArgs
	type PayoutArgs = ExportArgs
	type Download struct{ URL string }
	var Export, Reindex, Report *job.Type[ExportArgs]
	var args ExportArgs
	var render func(page string)
	var url string
}

// kafka.md
func _() {
	var broker *kafka.Broker
	var evict settle.Handler
	var instance string
}

// messages.md
func _() {
	var publisher settle.Publisher
	var order Order
}

// migrations.md
func _() {
	var scheduler *schedule.Scheduler
	var box *outbox.Box
	var ctl *control.Control
	var all sqlq.Migrations
	var m *migrate.Migrate
	var provider *goose.Provider
	var store database.Store
	var sqlDB *sql.DB
}

// mysql.md
func _() {
	var pool *sql.DB
}

// outbox.md
func _() {
	var box *outbox.Box
}

// postgres.md
func _() {
	type tenantKey struct{}
	var config *pgxpool.Config
	var readCredentials func(context.Context) (user, password string, err error)
}

// pulsar.md
func _() {
	var broker *pulsar.Broker
}

// rabbitmq-connections.md
func _() {
	type token struct {
		AccessToken string
		Expiry      time.Time
	}
	var tokens interface{ Token() (*token, error) }
	var urls []string
}

// rabbitmq-publishing.md
func _() {
	var evict settle.Handler
	var price []byte
}

// rabbitmq.md
func _() {
	var orders *rabbit.QuorumQueue
}

// schedules.md
func _() {
	type Invoices struct{ Until time.Time }
	var SendInvoices *job.Type[Invoices]
	var invoices *postgres.Queue
	var when schedule.When
	var tenant string
	var message func(time.Time) settle.Message
}

// shared-limits.md
func _() {
	var ctl *control.Control
	var orders string
}

// sql-custom-tables.md
func _() {
	var table sqlq.Table
}

// sql-publishing.md
func _() {
	var indexing *postgres.Queue
}

// sql.md
func _() {
	const day = 24 * time.Hour
	var args TransferArgs
}

// steps.md
func _() {
	type Charge struct{ ID string }
	type invoice struct {
		ID     string
		Amount int
	}
	var payments struct {
		Charge      func(ctx context.Context, amount int, key string) (Charge, error)
		ErrDeclined error
	}
	var ledger struct {
		Book func(ctx context.Context, tx pgx.Tx, order int, charge string) (int64, error)
	}
	var docs, orders, agents *postgres.Queue
	var doc Doc
	var order Order
	var payment Payment
	var eventID string
	var answer func(context.Context, string) (string, error)
	var ship, refund func(context.Context) (string, error)
	var extract func(context.Context, Doc) ([]Page, error)
	var embed func(context.Context, Page, *settle.Delivery) (Vector, error)
	var publish func(ctx context.Context, pages []job.Child[Page, Vector], key string) (string, error)
	var invoices []invoice
	var o Order
	var cancelOrder func(context.Context, Order) error
	var file *os.File
	var importRows func(ctx context.Context, tx pgx.Tx, file *os.File, offset, limit int) (int, error)
}

// steps-reference.md
func _() {
	var reserve, release, charge, authorize, capture func(context.Context) (string, error)
	var s struct{ Start time.Time }
	var Unsubscribed *job.Signal[Reason]
	var refundPayment func(context.Context, Payment, *settle.Delivery) settle.Outcome
}

// production.md
func _() {
	var private *http.ServeMux
}

// ui.md
func _() {
	var requireAdmin func(http.Handler) http.Handler
	var isAdmin func(*http.Request) bool
	var orders settle.DepthSource
}

// stored-schedules.md
func _() {
	var store *schedule.Store
}

// unit-testing.md
func _() {
	type Receipt struct{}
	var router *job.Router
	var invite func(ctx context.Context, to settle.Publisher, address string)
	var setUp func(*app.App[*sqlite.Queue]) *sqlite.Queue
}
