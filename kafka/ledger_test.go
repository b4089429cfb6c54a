package kafka

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const ledgerNow = 1_800_000_000_000

// The stored format is a promise: never change these strings.
func TestLedger_StoredFormat(t *testing.T) {
	l := ledger{mark: 1010, epoch: 2, unfinished: []progress{
		{offset: 1000, failures: 2, due: ledgerNow + 30_000}, {offset: 1001, failures: 2}, {offset: 1007, snoozes: 1},
	}}
	const exact, rounded = "settle1:ofKDgg04lss0BADFCwpdArBAB", "settle1:ofKDgg04lss0BBDFCI1ArBAB"
	assert.Equal(t, exact, string(l.append(nil, ledgerNow, false)))
	assert.Equal(t, rounded, string(l.append(nil, ledgerNow, true)))
	got, ok := decodeLedger(1000, exact)
	require.True(t, ok)
	assert.Equal(t, l, got)
	got, ok = decodeLedger(1000, rounded)
	require.True(t, ok)
	assert.EqualValues(t, ledgerNow+30_208, got.unfinished[0].due)
}

func TestLedger_IsEmptyWithoutUnfinishedRecords(t *testing.T) {
	text, whole := ledger{mark: 7}.encode(ledgerNow, maxLedger)
	assert.Empty(t, text)
	assert.True(t, whole)
}

func TestLedger_IgnoresOtherMetadata(t *testing.T) {
	good, _ := ledger{mark: 20, unfinished: []progress{{offset: 10}, {offset: 12, failures: 1, due: ledgerNow + 5}}}.encode(ledgerNow, maxLedger)
	other, _ := ledger{mark: 20, unfinished: []progress{{offset: 9}}}.encode(ledgerNow, maxLedger)
	pastMark, _ := ledger{mark: 12, unfinished: []progress{{offset: 10}, {offset: 12}}}.encode(ledgerNow, maxLedger)
	texts := []string{"kgo-3f2a", `{"a":1}`, "settle2:" + good[len(ledgerPrefix):], good + "A", good + "\x00", other, pastMark}
	for n := range len(good) {
		texts = append(texts, good[:n])
	}
	for _, text := range texts {
		l, ok := decodeLedger(10, text)
		assert.False(t, ok, "%q", text)
		assert.Equal(t, ledger{mark: 10, epoch: -1}, l, "%q", text)
	}
}

func TestLedger_RoundsDueTimesUpByLittle(t *testing.T) {
	waits := []int64{1, 64, 65, 66, 127, 128, 129, time.Duration(math.MaxInt64).Milliseconds()}
	for range 2000 {
		waits = append(waits, 1+rand.Int64N(1<<rand.IntN(43)))
	}
	for _, wait := range waits {
		l, ok := decodeLedger(0, string(ledger{mark: 1, unfinished: []progress{{due: ledgerNow + wait}}}.append(nil, ledgerNow, true)))
		require.True(t, ok, wait)
		got := l.unfinished[0].due - ledgerNow
		require.GreaterOrEqual(t, got, wait)
		require.LessOrEqual(t, got, max(65, wait+wait/64))
	}
}

// Whatever the limit, the next owner must skip no unfinished record and deliver none early.
func FuzzLedger_Encode(f *testing.F) {
	for seed := range uint64(40) {
		f.Add(seed, uint16(seed*seed), uint16(4096>>(seed%9)))
	}
	f.Fuzz(func(t *testing.T, seed uint64, entries, limit uint16) {
		random := rand.New(rand.NewPCG(seed, 0))
		some := func(bits int) int64 { return random.Int64N(1 << random.IntN(bits)) }
		l := ledger{mark: some(60), epoch: int32(some(30)) - 1}
		for range entries % 2000 {
			p := progress{offset: l.mark, failures: int32(some(8)), snoozes: int32(some(4))}
			if wait := some(40); wait > 0 {
				p.due = ledgerNow + wait
			}
			l.unfinished = append(l.unfinished, p)
			l.mark += 1 + some(12)
		}
		text, whole := l.encode(ledgerNow, int(limit))
		require.LessOrEqual(t, len(text), int(limit))
		got, ok := decodeLedger(l.offset(), text)
		require.Equal(t, text != "", ok)
		require.Equal(t, whole, got.mark == l.mark && len(got.unfinished) == len(l.unfinished))
		for i, want := range l.unfinished {
			if want.offset >= got.mark {
				require.Len(t, got.unfinished, i)
				break
			}
			require.GreaterOrEqual(t, got.unfinished[i].due, want.due)
			got.unfinished[i].due = want.due
			require.Equal(t, want, got.unfinished[i])
		}
	})
}

func FuzzLedger_Decode(f *testing.F) {
	l := ledger{mark: 900, unfinished: []progress{{offset: 5, failures: 40, due: ledgerNow + 1000}, {offset: 800, snoozes: 3}}}
	f.Add(int64(5), string(l.append(nil, ledgerNow, false)))
	f.Add(int64(5), string(l.append(nil, ledgerNow, true)))
	f.Add(int64(0), ledgerPrefix+"______________")
	f.Fuzz(func(t *testing.T, offset int64, text string) {
		l, _ := decodeLedger(offset, text)
		require.Equal(t, offset, l.offset())
		require.False(t, slices.ContainsFunc(l.unfinished, func(p progress) bool {
			return p.offset >= l.mark || p.failures < 0 || p.snoozes < 0 || p.due < 0
		}))
		for i := 1; i < len(l.unfinished); i++ {
			require.Less(t, l.unfinished[i-1].offset, l.unfinished[i].offset)
		}
	})
}
