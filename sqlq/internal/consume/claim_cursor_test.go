package consume

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// floorClaim is the text of a claim that takes notice of a floor.
func floorClaim(params ...schema.Param) *schema.Statement { return &schema.Statement{Params: params} }

func rowAt(due int64) *row { return &row{due: due, id: due} }

// One look that was held up, by a lock or a pool that was used up, does not keep claims from
// looking below the floor for long.
func TestASlowLookIsNotTakenForACostlyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		look := f.scan(st, true)
		time.Sleep(time.Minute)
		look.found([]*row{rowAt(10)})

		look = f.scan(st, true)
		assert.NotEmpty(t, look.from)
		assert.False(t, look.again(), "it looked just now")
		assert.LessOrEqual(t, f.untilFullScan(), idleShare*maxCost, "whoever found nothing knows when to look again")
		time.Sleep(f.untilFullScan())
		look = f.scan(st, true)
		assert.True(t, look.again())
		look.found(nil)
		assert.Equal(t, never, f.untilFullScan(), "a queue that is empty costs no more looks")
	})
}

// A claim that found nothing above the floor looks below at once if that is cheap.
func TestACheapLookIsNotPutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		look := f.scan(st, true)
		look.found([]*row{rowAt(10)})
		look = f.scan(st, true)
		assert.NotEmpty(t, look.from)
		assert.True(t, look.again())
		assert.Empty(t, look.from)
	})
}

// A row that is set free has claims begin at its place again.
func TestAFreedRowLowersTheFloor(t *testing.T) {
	var f cursor
	st := floorClaim(schema.ParamFloorID)
	look := f.scan(st, true)
	look.found([]*row{rowAt(10), rowAt(20)})
	f.lower(rowAt(15))
	look = f.scan(st, true)
	var vs schema.Values
	look.bind(&vs)
	assert.EqualValues(t, 15, vs.Floor)
	f.lower(rowAt(30))
	look = f.scan(st, true)
	look.bind(&vs)
	assert.EqualValues(t, 15, vs.Floor, "it is not raised by that")
}

// A claim that was under way when a row was set free does not raise the floor above that.
func TestAFreedRowIsNotPassedOverByAClaimUnderWay(t *testing.T) {
	var f cursor
	st := floorClaim(schema.ParamFloorID)
	look := f.scan(st, true)
	look.found([]*row{rowAt(10), rowAt(20)})
	underWay := f.scan(st, true)
	f.lower(rowAt(15))
	underWay.found([]*row{rowAt(30)})
	look = f.scan(st, true)
	var vs schema.Values
	look.bind(&vs)
	assert.EqualValues(t, 15, vs.Floor)
	look.found([]*row{rowAt(16), rowAt(40)})
	look = f.scan(st, true)
	look.bind(&vs)
	assert.EqualValues(t, 40, vs.Floor, "one that began since has seen it")
}

// Floors are kept for a few priorities and not for a table that has a new one in each row.
func TestManyPrioritiesDoWithoutAFloor(t *testing.T) {
	var f cursor
	st := floorClaim(schema.ParamFloors)
	for i := range int64(schema.MaxLevels) {
		look := f.scan(st, true)
		look.found([]*row{{due: i, id: i, priority: i}})
	}
	look := f.scan(st, true)
	assert.Len(t, look.from, schema.MaxLevels)
	look.found([]*row{{due: 1, id: int64(1), priority: 1000}})
	look = f.scan(st, true)
	assert.Empty(t, look.from)
	look.found([]*row{{due: 1, id: int64(1), priority: 1}})
	assert.Empty(t, f.levels)
}

func TestCursor_OneClaimRunsTheFullScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		look := f.scan(st, true)
		look.found([]*row{rowAt(10)})
		time.Sleep(fullScanEvery)
		assert.Empty(t, f.scan(st, false).from, "a poll leaves the scan to a claim")
		assert.Empty(t, f.scan(st, true).from)
		assert.NotEmpty(t, f.scan(st, true).from)
	})
}

// Behind an old snapshot, every full scan is slow.
func TestCursor_SlowFullScansKeepTheirShareOfTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		const cost, length = 4 * time.Second, time.Hour
		var scanning time.Duration
		for began := time.Now(); time.Since(began) < length; time.Sleep(time.Second) {
			look := f.scan(st, true)
			if len(look.from) == 0 {
				time.Sleep(cost)
				scanning += cost
			}
			look.found([]*row{rowAt(10)})
		}
		assert.InEpsilon(t, length/busyShare, scanning, 0.1)
	})
}

func TestCursor_ConcurrentClaimKeepsTheRewindOfAFullScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		first := f.scan(st, true)
		first.found([]*row{rowAt(100)})
		time.Sleep(fullScanEvery)
		full := f.scan(st, true)
		concurrent := f.scan(st, true)
		full.found([]*row{rowAt(10), rowAt(11)})
		concurrent.found([]*row{rowAt(101)})
		assert.EqualValues(t, 11, f.scan(st, true).from[0].due)
	})
}

func TestCursor_FullScanThatTimesOutRaisesTheCost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		first := f.scan(st, true)
		first.found([]*row{rowAt(100)})
		for _, want := range []time.Duration{maxCost, 2 * maxCost, 4 * maxCost} {
			time.Sleep(time.Minute)
			f.scan(st, true)
			f.timedOut(time.Now())
			time.Sleep(time.Millisecond)
			f.timedOut(time.Now()) // a later claim, which used the cursor
			assert.Equal(t, want, f.scanCost())
		}
	})
}
