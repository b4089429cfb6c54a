package dispatch

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newSharingScript returns a script for a broker's Publisher.
func newSharingScript() *script {
	s := newScript()
	s.Share = true
	return s
}

// addEach adds one batch with a record for each letter, which names its destination. Capital letters have keys.
func (s *script) addEach(letters string) *Batch {
	var records []*Record
	for _, letter := range strings.Split(letters, "") {
		s.ids++
		r := &Record{ID: fmt.Sprint(s.ids), To: strings.ToLower(letter)}
		if r.To != letter {
			r.Key = r.ID
		}
		records = append(records, r)
	}
	return s.Add(records, s.now)
}

// describe returns the destinations of calls, such as "ab c" for two calls.
func describe(calls []*Call) string {
	texts := make([]string, len(calls))
	for i, call := range calls {
		for _, r := range call.Records {
			texts[i] += r.To
		}
	}
	return strings.Join(texts, " ")
}

// round starts the calls that can begin, confirms them after a time, and describes them.
func (s *script) round(after time.Duration) string {
	calls := s.Start(s.now)
	s.answer(calls, after, Accepted)
	return describe(calls)
}

// timeOutFirst ends a call at its limit. It confirms every record but the first.
func (s *script) timeOutFirst(call *Call) {
	results := make([]Result, len(call.Records))
	results[0] = Result{Kind: Timeout, Err: errors.New("timeout")}
	s.now = call.began.Add(call.Timeout)
	s.Finish(call, results, s.now)
}

func TestShare_GivesEachBatchOneCall(t *testing.T) {
	s := newSharingScript()
	s.addEach("aba")
	s.addEach("cba")
	assert.Equal(t, "aba cba", s.round(0))
}

func TestShare_KeepsKeysOutOfTheCallsOfOtherDestinations(t *testing.T) {
	s := newSharingScript()
	s.addEach("aAbBA")
	assert.Equal(t, "ab aa b", s.round(0))
}

func TestShare_KeepsTheOrderWhileAWindowIsSmall(t *testing.T) {
	s := newSharingScript()
	s.send("a", s.PublishTimeout, Timeout)
	s.send("a", 0, Accepted)
	s.addEach("aaab")
	first := s.Start(s.now)
	assert.Equal(t, "aa", describe(first))
	assert.Empty(t, s.Start(s.now))
	s.answer(first, 0, Accepted)
	assert.Equal(t, "ab", s.round(0))
}

func TestShare_KeepsSuspectsTogetherAfterALateCall(t *testing.T) {
	s := newSharingScript()
	s.addEach("abc")
	s.round(3 * Patience)
	s.addEach("abcd")
	assert.Equal(t, "abc d", s.round(0))
	s.addEach("abcd")
	assert.Equal(t, "abcd", s.round(0))
}

func TestShare_FindsTheDestinationThatMakesCallsLate(t *testing.T) {
	s := newSharingScript()
	s.addEach("ab")
	s.addEach("ab")
	stuck := s.Start(s.now)
	s.addEach("bbab")
	require.Empty(t, s.Start(s.now))

	s.now = s.now.Add(Patience)
	probes := s.Start(s.now)
	require.Equal(t, "bb a", describe(probes))
	s.answer(probes[:1], time.Millisecond, Accepted)
	s.round(0)
	s.addEach("bca")
	assert.Equal(t, "bc", s.round(0))

	s.timeOutFirst(stuck[0])
	assert.False(t, s.destinations["b"].isSick(s.now))
}

func TestShare_ResumesForManyDestinations(t *testing.T) {
	s := newSharingScript()
	for i := range firstDestinations {
		s.send(fmt.Sprint("healthy", i), 0, Accepted)
	}
	s.send("a", 3*Patience, Accepted)
	s.addEach("bc")
	assert.Equal(t, "b c", s.round(0))
	s.now = s.now.Add(s.PublishTimeout)
	s.addEach("bcde")
	assert.Equal(t, "bc de", s.round(0))
	s.addEach("bfcg")
	assert.Equal(t, "bfcg", s.round(0))
}

func TestTimeout_IsShorterWhileAPartitionIsSilent(t *testing.T) {
	for latency, want := range map[time.Duration]time.Duration{0: 4 * time.Second, 5 * time.Second: 16 * time.Second} {
		s := newScript("a")
		s.addEach("A")
		s.round(latency)
		s.addEach("AA")
		s.timeOutFirst(s.Start(s.now)[0])
		s.add("a", 8)
		calls := s.Start(s.now)
		require.Len(t, calls, 2)
		assert.Equal(t, s.PublishTimeout, calls[0].Timeout)
		assert.Equal(t, want, calls[1].Timeout)

		s.answer(calls, 0, Accepted)
		s.now = s.now.Add(2 * s.PublishTimeout)
		s.add("a", 8)
		assert.Equal(t, s.PublishTimeout, s.Start(s.now)[1].Timeout)
	}
}
