package schema

import (
	"context"
	"sync/atomic"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// PublishReport collects the results of a publish in the caller's transaction. It travels in the context, so
// it passes through the wrappers of a queue. Unlike Unique.Tell, it shows no error to them or to middleware.
type PublishReport struct {
	// Skips counts the messages that were skipped as duplicates.
	Skips atomic.Int64
	// OnSkip, if set, is called with each of those messages.
	OnSkip func(*settle.Message)
	// Receipts is filled by the first publish of that many messages to the queue with the name Queue.
	Receipts []sqlq.Receipt
	Queue    string

	taken atomic.Bool // a publish has Receipts
}

type reportKey struct{}

// WithReport returns a context whose publishes fill report.
func WithReport(ctx context.Context, report *PublishReport) context.Context {
	return context.WithValue(ctx, reportKey{}, report)
}

// NoteSkip counts one skipped message, if ctx descends from [WithReport].
func NoteSkip(ctx context.Context, m *settle.Message) {
	if report, ok := ctx.Value(reportKey{}).(*PublishReport); ok {
		report.Skips.Add(1)
		if report.OnSkip != nil {
			report.OnSkip(m)
		}
	}
}

// TakeReceipts returns the receipts that a publish of n messages to the named queue must fill, or nil.
// Filling them must not change the rows.
func TakeReceipts(ctx context.Context, queue string, n int) []sqlq.Receipt {
	report, ok := ctx.Value(reportKey{}).(*PublishReport)
	if !ok || report.Queue != queue || len(report.Receipts) != n || report.taken.Swap(true) {
		return nil
	}
	return report.Receipts
}
