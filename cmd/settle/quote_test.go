package main

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/control"
)

// awkwardNames are names that a terminal, a shell or the flag parser could alter.
var awkwardNames = []string{
	"two  spaces", "two spaces", " outer ", "join\u200der", "no\u00a0break", "it's \"$HOME\" `id` \\n 100%!", "'\t\\%s!\x1b[2J\u202e1",
	"line\nbreak", "-dash", " -dash", "-\u200c", "--", "two*", "help",
}

// hinted returns the words of the command or flags that follow a label in text.
func hinted(t *testing.T, text, label string) []string {
	t.Helper()
	found := regexp.MustCompile(regexp.QuoteMeta(label) + ` *(?:settle )?(.*)`).FindStringSubmatch(text)
	require.NotNil(t, found, "no %q in %s", label, text)
	return shellWords(t, found[1])
}

func TestShellQuote_GivesTheShellTheSameText(t *testing.T) {
	t.Parallel()
	for _, name := range slices.Concat(awkwardNames, []string{"caf\xe9\x81", "\ufffd", "a\r"}) {
		quoted := shellQuote(name)
		assert.Equal(t, quoted, printable(quoted))
		assert.Equal(t, []string{name}, shellWords(t, quoted), quoted)
	}
	assert.Equal(t, []string{`a\000b`}, shellWords(t, shellQuote("a\x00b")), "it must not become the name ab")
	if bash, err := exec.LookPath("bash"); err == nil {
		word, err := exec.CommandContext(t.Context(), bash, "-c", "printf %s "+shellQuote("a\n\n")).Output()
		require.NoError(t, err)
		assert.Equal(t, "a\n\n", string(word))
	}
}

func TestStoredSchedules_PagesThroughAnyNames(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		names := []string{"a  b", "a b", "a\u200da", "a\u200db", "a\u200dc", "-a", "it's", "z"}
		s.addStore("stored_schedules", names...)
		args := []string{"-url", s.url, "-json", "stored-schedules", "list", "-limit", "1"}
		var listed []string
		for range names {
			page := call(t, "", args...)
			for _, e := range decodeAll[listedStored](t, page.out) {
				listed = append(listed, e.Name)
			}
			if !strings.Contains(page.errs, "next page") {
				break
			}
			args = append(args, hinted(t, page.errs, "add")...)
		}
		assert.ElementsMatch(t, names, listed)
	})
}

func TestStatus_NextStepSelectsItsQueue(t *testing.T) {
	useTemporaryDatabase(t)
	ctl := newLimitsApp(t).Control
	for _, name := range awkwardNames {
		require.NoError(t, ctl.Pause(t.Context(), control.Exactly(name)))
		registerSources(t, ctl, new(settlemem.Broker).Queue(name))
		mustCall(t, hinted(t, mustCall(t, "status"), "next step:")...)
		state, err := ctl.Queue(t.Context(), control.Exactly(name))
		require.NoError(t, err)
		require.False(t, state.Paused, "%q", name)
	}
}

func TestHints_SelectTheirQueue(t *testing.T) {
	s := newSite(t, kindSQLite)
	t.Setenv("SETTLE_URL", s.url)
	for _, name := range awkwardNames {
		s.addFailed(settle.Message{To: name, Type: name}, "timeout")
		s.addFailed(settle.Message{To: name + deadSuffix, Type: name}, "timeout")
	}
	for _, name := range awkwardNames {
		causes := call(t, "", "jobs", "causes", "-type", name, "--", name).errs
		assert.Contains(t, mustCall(t, hinted(t, causes, "show the example:")...), " "+shownName(name)+"\n")
		listed := mustCall(t, append([]string{"-json"}, hinted(t, causes, "list its jobs:")...)...)
		assert.Len(t, decodeAll[struct{}](t, listed), 1, "%q", name)

		dead := call(t, "", "dead", "list", "-type", name, "--", name+deadSuffix).errs
		mustCall(t, hinted(t, dead, "show the example:")...)
		assert.Equal(t, "1 dead letter redriven\n", mustCall(t, hinted(t, dead, "redrive the first row:")...), "%q", name)
	}
}

func TestLimitRows_ShowNamesAsTheyAre(t *testing.T) {
	t.Parallel()
	rows := limitRows(control.Queue{Name: "a  b", Limits: []control.Limit{{By: control.ByKey, Key: "acme ", Rate: 1}}}, waiting.Demand{})
	assert.Subset(t, rows[0], []any{"'a  b'", "'acme '"})
}
