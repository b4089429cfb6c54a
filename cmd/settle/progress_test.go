package main

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestProgress_AppearsOnlyForSlowWorkOnTerminal(t *testing.T) {
	for _, c := range []struct {
		terminal bool
		each     time.Duration
		want     bool
	}{{true, time.Second, true}, {true, time.Millisecond, false}, {false, time.Second, false}} {
		for _, total := range []int{0, 5} {
			synctest.Test(t, func(t *testing.T) {
				var screen bytes.Buffer
				s := &shell{errs: &screen, showProgress: c.terminal}
				step, end := s.progress("sending back", total)
				for range 5 {
					time.Sleep(c.each)
					step()
				}
				end()
				assert.Equal(t, c.want, bytes.Contains(screen.Bytes(), []byte("sending back")), "%+v, total %d", c, total)
			})
		}
	}
}
