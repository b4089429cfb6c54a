package kafka

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

const testCapacity = maxLedger - ledgerHeader

func testPartition(l ledger, orderByKey bool) *partition {
	return newPartition(partitionID{topic: "orders"}, &topicInfo{group: "billing"}, l, orderByKey)
}

func recordsAt(epoch int32, offsets ...int64) (records []*kgo.Record) {
	for _, offset := range offsets {
		records = append(records, &kgo.Record{Topic: "orders", Offset: offset, LeaderEpoch: epoch, Key: []byte("k")})
	}
	return records
}

func takeAll(p *partition) (entries []*entry, offsets []int64) {
	for e, _ := p.take(testCapacity); e != nil; e, _ = p.take(testCapacity) {
		entries = append(entries, e)
		offsets = append(offsets, e.offset)
	}
	return entries, offsets
}

// A partition that changes its owner through the encoded ledger, at random moments, must behave like one
// that never does.
func FuzzPartition_SurvivesHandovers(f *testing.F) {
	for seed := range uint64(6) {
		f.Add(seed, seed%2 == 0)
	}
	f.Fuzz(func(t *testing.T, seed uint64, orderByKey bool) {
		random := rand.New(rand.NewPCG(seed, 0))
		var log []*kgo.Record
		unfinished := make(map[int64]progress)
		byKey := make(map[byte][]int64)
		for offset := int64(0); len(log) < 2000; offset += 1 + random.Int64N(1<<random.IntN(4)) {
			key := byte(random.IntN(200))
			log = append(log, &kgo.Record{Offset: offset, Key: []byte{key}})
			byKey[key] = append(byKey[key], offset)
			unfinished[offset] = progress{offset: offset}
		}
		p := testPartition(ledger{mark: -1, epoch: -1}, orderByKey)
		fetched := 0
		now := int64(ledgerNow)
		var running []*entry
		for steps := 0; len(unfinished) > 0; steps++ {
			require.Less(t, steps, 1_000_000, "the partition is stuck")
			switch step := random.IntN(100); {
			case step < 10:
				n := min(random.IntN(300), len(log)-fetched)
				deleted, diverged := p.add(log[fetched : fetched+n])
				require.Empty(t, deleted)
				require.Empty(t, diverged)
				fetched += n
			case step < 20:
				now += random.Int64N(1 << random.IntN(20))
				p.markSaved(len(p.unsaved))
				p.wakeDue(now)
			case step < 30:
				taken, _ := takeAll(p)
				for _, e := range taken {
					want, ok := unfinished[e.offset]
					require.True(t, ok, "a finished record was delivered")
					require.LessOrEqual(t, want.due, now, "early")
					want.due = 0
					require.Equal(t, want, e.progress)
					require.NotContains(t, offsetsOf(running), e.offset)
					require.True(t, !orderByKey || byKey[e.record.Key[0]][0] == e.offset, "out of order")
				}
				running = append(running, taken...)
			case step < 98:
				for n := random.IntN(1 << random.IntN(10)); n > 0 && len(running) > 0; n-- {
					i := random.IntN(len(running))
					e := running[i]
					state := running[i].progress
					running = slices.Delete(running, i, i+1)
					if random.IntN(3) == 0 {
						delete(unfinished, e.offset)
						byKey[e.record.Key[0]] = byKey[e.record.Key[0]][1:]
						p.finish(e)
						continue
					}
					state.due = now + 1 + random.Int64N(1<<random.IntN(24))
					if random.IntN(2) == 0 {
						state.failures++
					} else {
						state.snoozes++
					}
					unfinished[e.offset] = state
					p.requeue(e, state)
				}
			case p.mark >= 0:
				l := p.ledger()
				text, whole := l.encode(now, maxLedger)
				require.True(t, whole, "the reserved space did not suffice")
				l, _ = decodeLedger(l.offset(), text)
				p = testPartition(l, orderByKey)
				running = nil
				fetched, _ = slices.BinarySearchFunc(log, l.offset(), func(r *kgo.Record, offset int64) int { return int(r.Offset - offset) })
			}
		}
		assert.Equal(t, log[len(log)-1].Offset+1, p.ledger().offset())
		assert.Zero(t, p.reserved)
		assert.Empty(t, p.keys)
	})
}

func offsetsOf(entries []*entry) (offsets []int64) {
	for _, e := range entries {
		offsets = append(offsets, e.offset)
	}
	return offsets
}

func TestPartition_ReservesSpaceForEveryRunningRecordToFail(t *testing.T) {
	p := testPartition(ledger{mark: 1 << 50}, false)
	for offset := range int64(2000) {
		p.add(recordsAt(1<<20, 1<<50+offset))
	}
	running, _ := takeAll(p)
	require.Len(t, running, 800)
	for i, e := range running {
		p.requeue(e, progress{offset: e.offset, failures: int32(i % 30), snoozes: int32(i % 29), due: ledgerNow + 1<<40 + int64(i)})
	}
	_, whole := p.ledger().encode(ledgerNow, maxLedger)
	assert.True(t, whole)
	e, full := p.take(testCapacity)
	assert.Nil(t, e)
	assert.True(t, full)
}

func TestPartition_NewerEpochBelowTheMarkIsATruncation(t *testing.T) {
	p := testPartition(ledger{mark: 10, epoch: 3, unfinished: []progress{{offset: 2, failures: 1}, {offset: 7, failures: 5}}}, true)
	replaced := recordsAt(4, 5, 6, 7)
	_, diverged := p.add(append(recordsAt(3, 2, 3, 4), replaced...))
	require.Equal(t, replaced, diverged)
	p.truncate(5)
	_, diverged = p.add(diverged)
	require.Empty(t, diverged)

	var got []progress
	for running, _ := takeAll(p); len(running) > 0; running, _ = takeAll(p) {
		require.Len(t, running, 1)
		got = append(got, running[0].progress)
		p.finish(running[0])
	}
	assert.Equal(t, []progress{{offset: 2, failures: 1}, {offset: 5}, {offset: 6}, {offset: 7}}, got)
}

func TestPartition_RewindForgetsReplacedRecords(t *testing.T) {
	p := testPartition(ledger{}, true)
	p.add(recordsAt(0, 0, 1, 2, 3))
	running, _ := takeAll(p) // the others are blocked behind it
	p.add(recordsAt(0, 4))
	_, diverged := p.add(recordsAt(1, 2))
	require.Len(t, diverged, 1)
	p.truncate(2)
	p.add(diverged)

	var epochs []int32
	for ; len(running) > 0; running, _ = takeAll(p) {
		epochs = append(epochs, running[0].record.LeaderEpoch)
		p.finish(running[0])
	}
	assert.Equal(t, []int32{0, 0, 1}, epochs)
	assert.EqualValues(t, 3, p.ledger().offset())
	assert.Zero(t, p.buffered)
}

func TestPartition_ReportsEntriesThatCompactionRemoved(t *testing.T) {
	p := testPartition(ledger{mark: 10, unfinished: []progress{{offset: 2}, {offset: 4}, {offset: 9}}}, false)
	deleted, _ := p.add(recordsAt(0, 3, 4, 11))
	assert.Equal(t, []int64{2, 9}, deleted)
	_, offsets := takeAll(p)
	assert.Equal(t, []int64{4, 11}, offsets)
}
