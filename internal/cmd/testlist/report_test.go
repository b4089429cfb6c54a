package main

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == wrapFlag {
		main()
	}
	goleak.VerifyTestMain(m)
}

func events(t *testing.T, all ...event) string {
	t.Helper()
	var lines strings.Builder
	for _, e := range all {
		line, err := json.Marshal(e)
		require.NoError(t, err)
		lines.Write(append(line, '\n'))
	}
	return lines.String()
}

func output(test, text string) event { return event{"output", "p", test, text, 0} }

func TestReport_CountsSkipsByCause(t *testing.T) {
	t.Setenv("SETTLE_REQUIRE_SERVICES", "") // make test sets it
	var out strings.Builder
	r := report{out: &out}
	require.NoError(t, r.read(strings.NewReader(events(
		t,
		output("TestA", "=== RUN   TestA\n"),
		output("TestA", "    a_test.go:3: an earlier remark\n"),
		output("TestA", "    a_test.go:4: no service rabbit: not set\n"),
		output("TestA", "--- SKIP: TestA (0.00s)\n"),
		event{"skip", "p", "TestA", "", 0},
		event{"skip", "p", "TestB/sub", "", 0},
		event{"pass", "p", "TestB", "", 0},
		output("", "PASS\n"),
		output("", "ok  \tp\t0.1s\n"),
		event{"pass", "p", "", "", 0},
	))))
	assert.True(t, r.finish())
	assert.Equal(t, "ok  \tp\t0.1s\n"+
		"skipped 1: no service rabbit: not set\n"+
		"skipped 1: other reasons, such as a rule that does not apply to a backend\n"+
		"1 passed, 0 failed, 1 skipped\n", out.String())
}

func TestReport_FailsOnSkipForARequiredService(t *testing.T) {
	t.Setenv("SETTLE_RABBIT_URL_UNAVAILABLE", "") // make test sets it on a machine without RabbitMQ
	run := events(
		t,
		output("TestA", "    a_test.go:4: no service rabbit: not set\n"),
		event{"skip", "p", "TestA", "", 0},
	)
	for required, pass := range map[string]bool{"": true, "mysql": true, "mysql rabbit": false, "1": false} {
		t.Setenv("SETTLE_REQUIRE_SERVICES", required)
		var out strings.Builder
		r := report{out: &out}
		require.NoError(t, r.read(strings.NewReader(run)))
		assert.Equal(t, pass, r.finish(), "SETTLE_REQUIRE_SERVICES=%q", required)
	}
}

func TestReport_PrintsOutputOfFailures(t *testing.T) {
	var out strings.Builder
	r := report{out: &out}
	require.NoError(t, r.read(strings.NewReader(events(
		t,
		event{"build-output", "", "", "x.go:1: does not compile\n", 0},
		output("TestGood", "quiet\n"),
		event{"pass", "p", "TestGood", "", 0},
		output("TestBad", "loud\n"),
		event{"fail", "p", "TestBad", "", 0},
		output("TestHung", "never ended\n"),
		output("", "panic: test timed out\n"),
	)+"go: a plain line\n")))
	r.finish()
	for _, want := range []string{"does not compile", "loud", "never ended", "panic: test timed out", "go: a plain line", "1 passed, 1 failed, 0 skipped"} {
		assert.Contains(t, out.String(), want)
	}
	assert.NotContains(t, out.String(), "quiet")
}

// The events of two packages are interleaved. The output of each failed test must be printed in one
// piece, before its package ends.
func TestReport_PrintsEachFailureImmediately(t *testing.T) {
	var out strings.Builder
	r := report{out: &out}
	require.NoError(t, r.read(strings.NewReader(events(
		t,
		event{"output", "p", "TestA", "p: loud\n", 0},
		event{"output", "q", "TestB/sub", "q: loud\n", 0},
		event{"fail", "q", "TestB/sub", "", 0},
		event{"fail", "p", "TestA", "", 0},
		event{"fail", "q", "TestB", "", 0},
		event{"output", "q", "", "FAIL\tq\t1s\n", 0},
		event{"fail", "q", "", "", 0},
		event{"output", "p", "", "FAIL\tp\t2s\n", 0},
		event{"fail", "p", "", "", 0},
	))))
	assert.Equal(t, "failed: q TestB/sub\nq: loud\nfailed: p TestA\np: loud\nfailed: q TestB\nFAIL\tq\t1s\nFAIL\tp\t2s\n", out.String())
}

func TestReport_ListsTheSlowestTestsFirst(t *testing.T) {
	var out strings.Builder
	r := report{out: &out}
	require.NoError(t, r.read(strings.NewReader(events(
		t,
		event{"pass", "p", "TestQuick", "", 0.2},
		event{"pass", "p", "TestSlow", "", 2},
		event{"pass", "q", "TestSlower/group/sub", "", 30},
		event{"pass", "q", "TestSlower/group", "", 31},
		event{"pass", "q", "TestSlower", "", 31.5},
		event{"pass", "q", "", "", 40},
	))))
	r.finish()
	assert.Equal(t, "slow:   30.0s q TestSlower/group/sub\nslow:    2.0s p TestSlow\n3 passed, 0 failed, 0 skipped\n", out.String())
}

func TestReport_ShowsProgressWhileTestsAreSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		r := report{out: &out}
		stop := r.showProgress(time.Minute)
		require.NoError(t, r.read(strings.NewReader(events(
			t,
			event{"start", "p", "", "", 0},
			event{"start", "q", "", "", 0},
			event{"pass", "p", "TestA", "", 0},
			event{"pass", "p", "", "", 0},
		))))
		time.Sleep(2*time.Minute + time.Second)
		stop()
		assert.Equal(t, "[1m0s] 1 tests and subtests done; running q\n[2m0s] 1 tests and subtests done; running q\n", out.String())
	})
}
