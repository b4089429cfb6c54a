package pulsar

import (
	"slices"
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"pgregory.net/rapid"
)

// sized is a message ID with a given batch size.
type sized struct {
	client.MessageID
	size int32
}

func (id sized) BatchSize() int32 { return id.size }

// Deliveries are added and removed in random order, for various batch sizes. Each message maps to
// its latest delivery, and removing all deliveries leaves the maps empty.
func TestOwners_TrackLatestDelivery(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		o := newOwners()
		want := make(map[messageKey]*delivery)
		var all []*delivery
		origins := []*origin{{number: 0}, {number: 1}}
		size := []int32{0, 1, pageSize - 1, pageSize, 3*pageSize - 5} // of entries 0, 1 and so on
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			if len(all) > 0 && rapid.Bool().Draw(t, "leave") {
				d := all[rapid.IntRange(0, len(all)-1).Draw(t, "which")]
				o.remove(d)
				if at, _ := d.key(); want[at] == d {
					delete(want, at)
				}
				continue
			}
			entry := rapid.IntRange(0, len(size)-1).Draw(t, "entry")
			index := int32(-1)
			if size[entry] > 0 {
				index = rapid.Int32Range(0, size[entry]-1).Draw(t, "index")
			}
			id := sized{client.NewMessageID(1, int64(entry), index, 0), size[entry]}
			d := &delivery{native: &message{id: id}, from: rapid.SampledFrom(origins).Draw(t, "origin")}
			at, _ := d.key()
			if old := o.set(d); old != want[at] {
				t.Fatalf("set returned the wrong previous owner of %v", at)
			}
			want[at] = d
			all = append(all, d)
		}
		var left []*delivery
		for _, d := range want {
			left = append(left, d)
		}
		assert.ElementsMatch(t, left, slices.Collect(o.all()))
		for _, d := range left {
			o.remove(d)
		}
		assert.Empty(t, o.single)
		assert.Empty(t, o.pages)
	})
}

// runOf returns 0 for the first arrival of a batch, and a new number for each possible redelivery.
func TestRunOf_NumbersRedeliveriesOfABatch(t *testing.T) {
	o := new(origin)
	run := func(entry int64, index int32) uint32 {
		return o.runOf(sized{client.NewMessageID(1, entry, index, 0), 8})
	}
	assert.Zero(t, run(5, 0))
	assert.Zero(t, run(5, 1))
	assert.Zero(t, run(6, 0), "the next batch")
	assert.EqualValues(t, 1, run(5, 1), "an earlier batch is redelivered")
	assert.EqualValues(t, 1, run(5, 7))
	assert.EqualValues(t, 2, run(5, 7), "the same batch is redelivered again")
	assert.Zero(t, run(7, 3))
	assert.EqualValues(t, 3, run(7, 0))
	assert.EqualValues(t, 0, o.runOf(sized{client.NewMessageID(1, 2, -1, 0), 1}), "an unbatched message has no ack set")
}

// Messages from different arrivals of one batch are acknowledged in separate calls. Given two ack
// sets of the same batch, the client library would send only the last.
func TestAckList_GroupsByRun(t *testing.T) {
	id := func(index int32) client.MessageID { return sized{client.NewMessageID(1, 1, index, 0), 8} }
	all := ackList{{id: id(0)}, {id: id(0), run: 1}, {id: id(5)}, {id: id(1), run: 1}}
	assert.Equal(t, []ackGroup{{ids: []client.MessageID{id(0), id(5)}}, {run: 1, ids: []client.MessageID{id(0), id(1)}}}, all.groups())
}
