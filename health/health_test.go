package health_test

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/health"
	"github.com/settlemq/settle/settlemem"
)

func get(h http.Handler, path string) (int, string) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w.Code, w.Body.String()
}

func TestHandler(t *testing.T) { synctest.Test(t, testHandler) }

func testHandler(t *testing.T) {
	var broker settlemem.Broker
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	reg := rt.Handle(broker.Queue("orders"), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	h := health.Handler(rt)

	code, text := get(h, "/readyz")
	assert.Equal(t, http.StatusServiceUnavailable, code)
	assert.Contains(t, text, `settlemem: queue "orders": opening`)
	code, _ = get(h, "/livez")
	assert.Equal(t, http.StatusOK, code, "a process that starts lives")

	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(ctx) }()
	ready := func() bool { code, _ := get(h, "/readyz"); return code == http.StatusOK }
	require.Eventually(t, ready, 10*time.Second, time.Millisecond)
	require.NoError(t, reg.Pause(ctx))
	assert.True(t, ready(), "a pause is the user's wish")

	stop()
	require.NoError(t, <-ended)
	assert.False(t, ready(), "nothing is consumed any more")
	code, _ = get(h, "/other")
	assert.Equal(t, http.StatusNotFound, code)
}
