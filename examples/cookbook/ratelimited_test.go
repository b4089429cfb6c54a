package cookbook

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// maxSnoozes is needed because the attempt limit does not bound snoozes. Further 429s are ordinary failures.
const maxSnoozes = 100

// callLimitedAPI snoozes the job after a 429.
func callLimitedAPI(ctx context.Context, url string, d *settle.Delivery) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, nil)
	if err != nil {
		return settle.Permanent(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	switch {
	case response.StatusCode == http.StatusTooManyRequests && d.Snoozes < maxSnoozes:
		return job.Snooze(retryAfter(response.Header.Get("Retry-After")))
	case response.StatusCode >= 300:
		return fmt.Errorf("the API answered %s", response.Status)
	}
	return nil
}

// retryAfter returns the delay of a Retry-After header, which is in seconds, a date, or absent.
func retryAfter(header string) time.Duration {
	if seconds, err := strconv.Atoi(header); err == nil {
		return max(time.Duration(seconds)*time.Second, 0)
	}
	if at, err := http.ParseTime(header); err == nil {
		return max(time.Until(at), 0)
	}
	return 10 * time.Second
}

func TestRateLimitedAPI_SnoozesWithoutSpendingAttempts(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	var requests atomic.Int64
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) <= 2 {
			w.Header().Set("Retry-After", "0")
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}))
	defer api.Close()
	db, err := sqlite.Open(t.TempDir()+"/calls.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()

	call := job.Define[string]("api.call", job.MaxAttempts(2))
	a := app.New(db, app.Config{})
	calls := a.Queue("calls", 4)
	call.Work(a.Router, callLimitedAPI)
	require.NoError(t, a.Migrate(ctx))
	require.NoError(t, a.Control.SetDefaultLimit(ctx, "calls", control.Limit{Rate: 50})) // per second, for all processes
	id, err := call.Enqueue(ctx, calls, api.URL)
	require.NoError(t, err)
	go func() {
		defer stop()
		_, err := job.Wait[struct{}](ctx, calls, id)
		assert.NoError(t, err)
	}()
	require.NoError(t, a.Run(ctx))
	require.EqualValues(t, 3, requests.Load()) // more than the type's attempts
}
