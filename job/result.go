package job

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/sqlq"
)

var (
	// ErrNotFinished reports that a job is still waiting, running or between retries.
	ErrNotFinished = errors.New("the job has not finished")

	// ErrNoResult reports that a job succeeded, but its handler did not call [SetResult].
	ErrNoResult = errors.New("the job succeeded without a result")
)

// EndedError reports that a job ended without succeeding, and therefore has no result.
type EndedError struct {
	// State is dropped, cancelled, expired or dead. A dead job can still be redriven.
	State sqlq.FinalState
	// Cause is the job's last error, or empty.
	Cause string
}

func (e *EndedError) Error() string {
	if e.Cause == "" {
		return fmt.Sprintf("the job ended as %s", e.State)
	}
	return fmt.Sprintf("the job ended as %s: %s", e.State, e.Cause)
}

// SetResult sets the result of the running job, which [Result] and [Wait] return. ctx must descend
// from the context of a [Router]'s handler. The result is encoded as JSON immediately and stored
// with the ack; after any other outcome it is discarded. A later call replaces it. The result is also
// stored with each [Step] or [Loop] that is running, and set again by each run that skips that step. For a
// result that the compiler checks, use [Type.Returns].
//
// SetResult fails if the queue keeps no record ([ErrNoRecord]), or if the result cannot be encoded, loses
// data ([ErrDataLoss]) or is too large ([ErrTooLarge]). The error is marked with [settle.Permanent],
// because a retry would repeat the job's work in vain. An error changes nothing.
func SetResult(ctx context.Context, result any) error {
	x, err := executionOf(ctx)
	if err != nil {
		return settle.Permanent(fmt.Errorf("job: setting the result: %w", err))
	}
	encoded, err := jsonvalue.MarshalOneWay(result)
	return x.keepResult(result, encoded, err)
}

// keepResult sets the job's result, unless its encoding has failed with err.
func (x *execution) keepResult(result any, encoded []byte, err error) error {
	if err == nil {
		err = x.setResult(encoded)
	}
	if err != nil {
		return settle.Permanent(fmt.Errorf("job: cannot store %T as the result: %w", result, err))
	}
	return nil
}

func (x *execution) setResult(encoded []byte) error {
	if s := x.steps.Load(); s != nil {
		return s.SetResult(encoded, record.Of(x.native).SetResult)
	}
	return record.Of(x.native).SetResult(encoded)
}

// SetProgress reports that the running job has finished done of total units of work. A total of 0
// means unknown, and message may be empty. The queue's Get method returns the latest report as
// [sqlq.Info].Progress.
//
// SetProgress does no I/O, so call it as often as you like, from any goroutine. settle writes the
// latest report at most once a second, and when the attempt ends. It returns an error if a number
// is negative, and a permanent [ErrNoRecord] if the queue keeps no record.
func SetProgress(ctx context.Context, done, total int64, message string) error {
	x, err := executionOf(ctx)
	switch {
	case err != nil:
		return settle.Permanent(fmt.Errorf("job: setting the progress: %w", err))
	case done < 0 || total < 0:
		return fmt.Errorf("job: the progress %d of %d is negative; pass 0 for an unknown total", done, total)
	}
	record.Of(x.native).SetProgress(record.Progress{Done: done, Total: total, Message: message})
	return nil
}

// Result returns the result of the job with the given id, which is the id that Enqueue returned. It
// does not wait. Its error is or matches:
//
//   - [ErrNotFinished] if the job has not ended yet;
//   - an [*EndedError] if the job was dropped, was cancelled, expired or is dead;
//   - [ErrNoResult] if the job succeeded without a result, unless R is struct{};
//   - [sqlq.ErrNotFound] if id is empty or the queue does not have the job: it was purged or deleted,
//     is in another queue or a dead-letter table, or its enqueue has not committed;
//   - [ErrDataLoss] if an interface value in R would round a number of the result;
//   - [ErrNoRecord] if the table, or the worker that finished the job, keeps no record.
func Result[R any](ctx context.Context, queue sqlq.Queue, id string) (result R, err error) {
	return readResult[R](ctx, queue, id, sqlq.Queue.Get)
}

// getFunc reads a job like [sqlq.Queue.Get].
type getFunc func(queue sqlq.Queue, ctx context.Context, id string) (sqlq.Info, error)

var errEmptyID = fmt.Errorf("job: %w: the id is empty; Enqueue returns no id for a duplicate under UniqueFor or UniquePer, or of a job that has just finished; keep the first job's id, or use Unique", sqlq.ErrNotFound)

func readResult[R any](ctx context.Context, queue sqlq.Queue, id string, get getFunc) (result R, err error) {
	if id == "" {
		return result, errEmptyID
	}
	stored, err := storedResult(ctx, queue, id, get)
	if err == nil {
		result, err = decodeResult[R](stored)
	}
	if err != nil {
		err = fmt.Errorf("job %s: %w", id, err)
	}
	return result, err
}

// decodeResult decodes the stored result of a job that has succeeded.
func decodeResult[R any](stored []byte) (result R, err error) {
	if _, wantsNone := any(result).(struct{}); wantsNone {
		return result, nil
	}
	if len(stored) == 0 {
		return result, ErrNoResult
	}
	if err := jsonvalue.CheckNumbers[R](stored); err != nil {
		return result, settle.Permanent(err)
	}
	return decode[R](stored)
}

// storedResult returns the JSON result of a job that has succeeded, or why there is none.
func storedResult(ctx context.Context, queue sqlq.Queue, id string, get getFunc) ([]byte, error) {
	if queue == nil || queue.Table().Result == "" {
		return nil, fmt.Errorf("%w; pass a queue that was created from sqlq.Jobs", ErrNoRecord)
	}
	info, err := get(queue, ctx, id)
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		return nil, fmt.Errorf("%w; it was purged, deleted or moved to a dead-letter table, or its transaction has not committed", err)
	case err != nil:
		return nil, err
	case info.State != sqlq.StateCompleted && info.State != sqlq.StateElsewhere:
		return nil, ErrNotFinished
	case info.State == sqlq.StateElsewhere && info.Final != sqlq.FinalDead: // the ack of a dead letter is no success
		return nil, fmt.Errorf("%w: it is in the queue %q; pass that queue, unless it holds dead letters", sqlq.ErrNotFound, info.Group)
	case info.Final == sqlq.FinalSucceeded:
		return info.Result, nil
	case info.Final != "":
		return nil, &EndedError{State: info.Final, Cause: info.Cause}
	}
	return nil, fmt.Errorf("%w: its final state is unknown; apply the table's migrations, and use sqlq.Jobs in every worker", ErrNoRecord)
}

// decode returns the zero V if the JSON does not fit.
func decode[V any](encoded []byte) (V, error) {
	var v, zero V
	if err := jsonvalue.Unmarshal(encoded, "", &v); err != nil {
		return zero, fmt.Errorf("cannot decode the stored value into %T: %w", zero, err)
	}
	return v, nil
}
