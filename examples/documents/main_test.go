package main

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

func TestRun_PublishesAfterTheApproval(t *testing.T) {
	t.Setenv("SETTLE_UI_TOKEN", "")
	ctx, stop := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer stop()
	in, keyboard := io.Pipe()
	screen, out := io.Pipe()
	go func() { out.CloseWithError(run(ctx, in, out)) }()

	var output string
	lines := bufio.NewScanner(screen)
	for lines.Scan() {
		line := lines.Text()
		output += line + "\n"
		if link, found := strings.CutPrefix(line, "web UI: "); found {
			jar, err := cookiejar.New(nil)
			require.NoError(t, err)
			page, err := (&http.Client{Jar: jar}).Get(link)
			require.NoError(t, err)
			require.NoError(t, page.Body.Close())
			require.Equal(t, http.StatusOK, page.StatusCode)
		}
		if strings.Contains(line, "press Enter") {
			_, err := io.WriteString(keyboard, "\n")
			require.NoError(t, err)
		}
		if strings.Contains(line, "press Ctrl+C") {
			stop()
		}
	}
	require.NoError(t, lines.Err(), output)
	for text, times := range map[string]int{"extracted 5 pages": 1, ": 429": 1, ": embedded": 5, "waits for a review": 1, "published with 5 vectors": 1} {
		require.Equal(t, times, strings.Count(output, text), "%q in:\n%s", text, output)
	}
}

func TestProcess_PublishesOnlyAnApprovedDocument(t *testing.T) {
	api := httptest.NewServer(new(fakeAPI))
	defer api.Close()
	router := job.NewRouter()
	pipeline{embeddings: api.URL, out: io.Discard}.register(router)
	for want, review := range map[string]func(*jobtest.Runner){
		"published with 5 vectors": func(r *jobtest.Runner) { r.Send(Reviewed, Review{OK: true}) },
		"rejected":                 func(r *jobtest.Runner) { r.Send(Reviewed, Review{OK: false}) },
		"not reviewed in time":     func(r *jobtest.Runner) { r.Advance(reviewTimeout) },
	} {
		r := jobtest.NewRunner(t, router.Handler(), Process, handbook)
		require.Equal(t, settle.ActionSnooze, r.RunAll().Action())
		review(r)
		require.Equal(t, settle.ActionAck, r.RunAll().Action())
		require.Equal(t, want, jobtest.Result[string](r))
	}
}
