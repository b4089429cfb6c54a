package outage

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

func TestCheck_ReportsPersistentFailuresOnce(t *testing.T) {
	results := map[rune]error{'.': nil, 'x': io.EOF, 't': context.DeadlineExceeded, 'u': errors.ErrUnsupported}
	for name, c := range map[string]struct {
		runs          string // one every 10 s
		once, stopped bool
		want          []string
	}{
		"healthy":        {runs: "...."},
		"short failures": {runs: "xx.xx.xx."},
		"unsupported":    {runs: "uuuu"},
		"shutdown":       {runs: "xxxx", stopped: true},
		"permanent":      {runs: strings.Repeat("x", 1000), want: []string{"failed"}},
		"timeouts":       {runs: "ttt..", want: []string{"failed", "recovered"}},
		"intermittent":   {runs: "xxx.xxx.xxx", want: []string{"failed", "recovered", "failed"}},
		"not repeated":   {runs: "x", once: true, want: []string{"failed"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if c.stopped {
					cancel()
				}
				var log strings.Builder
				var check Check
				for _, run := range c.runs {
					check.Record(ctx, slog.New(slog.NewTextHandler(&log, nil)), Task{Once: c.once}, results[run])
					ctxtime.Sleep(ctx, 10*time.Second)
				}
				assert.Equal(t, c.want, regexp.MustCompile("failed|recovered").FindAllString(log.String(), -1))
			})
		})
	}
}
