package main

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

func TestLoopbackAddress_RejectsOtherInterfaces(t *testing.T) {
	t.Parallel()
	for _, address := range []string{":8080", "0.0.0.0:8080", "[::]:8080", "192.0.2.1:80", "localhost.example.com:80", "8080"} {
		_, err := loopbackAddress(address)
		assert.Error(t, err, address)
	}
	for address, want := range map[string]string{"localhost:0": "127.0.0.1:0", "[::1]:80": "[::1]:80"} {
		got, err := loopbackAddress(address)
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
}

func TestUI_ServesDiscoveredTablesOnlyToLocalNames(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("tasks", "invoices"), "invoices.dead", "boom")
	require.NoError(t, outbox.New(q, outbox.Standard("events"), outbox.Options{}).CreateTable(t.Context()))
	require.NoError(t, (&schedule.Scheduler{DB: q}).CreateTable(t.Context()))

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	printed, out := io.Pipe()
	var errs strings.Builder
	code := make(chan int, 1)
	go func() {
		defer out.Close()
		code <- (&shell{out: out, errs: &errs}).run(ctx, []string{"settle", "ui", "-listen", "localhost:0", "-read-only"})
	}()
	link, err := bufio.NewReader(printed).ReadString('\n')
	require.NoError(t, err, errs.String())
	link = strings.TrimSpace(link)
	c := newUIClient(t)
	assert.Regexp(t, "(?s)^200.*invoices", c.send(http.MethodGet, link, "Host", "localhost:9000"))
	assert.Regexp(t, "^403 .* only as localhost", c.send(http.MethodGet, link, "Host", "other.example.com"))
	assert.Regexp(t, "(?s)^403.*read-only", c.send(http.MethodPost, link, "Host", "localhost:9000"))

	stop()
	assert.Equal(t, exitOK, <-code)
	assert.Contains(t, errs.String(), `showing queue table "tasks", outbox "events", schedule table "schedules";`)
}

func TestUI_ShowsTheTablesThatItSkipped(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.exec("ALTER TABLE jobs_batches RENAME COLUMN created_at TO born")
	get, stop := serveUI(t, "-url", s.url, "-read-only")
	defer stop()
	overview := get("")
	assert.Contains(t, overview, "the batches of table &#34;jobs&#34; are not shown")
	assert.NotContains(t, overview, "Nothing needs attention")
}
