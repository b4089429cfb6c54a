package consume

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// floorClaim returns a claim statement that uses the floor, the position at which claims start.
func floorClaim(params ...schema.Param) *schema.Statement { return &schema.Statement{Params: params} }

func rowAt(due int64) *row { return &row{due: due, id: due} }

// A single scan can be slow because of a lock or an exhausted pool.
func TestCursor_OneSlowScanDoesNotPostponeFullScans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		scan := f.scan(st, true)
		time.Sleep(time.Minute)
		scan.found([]*row{rowAt(10)})

		scan = f.scan(st, true)
		assert.NotEmpty(t, scan.from)
		assert.False(t, scan.again(), "a full scan has just run")
		assert.LessOrEqual(t, f.untilFullScan(), idleShare*maxCost, "the wait for the next full scan is bounded")
		time.Sleep(f.untilFullScan())
		scan = f.scan(st, true)
		assert.True(t, scan.again())
		scan.found(nil)
		assert.Equal(t, never, f.untilFullScan(), "an empty queue needs no more full scans")
	})
}

// A claim that finds no row above the floor scans below it immediately, if full scans are cheap.
func TestCursor_CheapFullScanRunsImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		scan := f.scan(st, true)
		scan.found([]*row{rowAt(10)})
		scan = f.scan(st, true)
		assert.NotEmpty(t, scan.from)
		assert.True(t, scan.again())
		assert.Empty(t, scan.from)
	})
}

func TestCursor_ReleasedRowLowersFloor(t *testing.T) {
	var f cursor
	st := floorClaim(schema.ParamFloorID)
	scan := f.scan(st, true)
	scan.found([]*row{rowAt(10), rowAt(20)})
	f.lower(rowAt(15))
	scan = f.scan(st, true)
	var vs schema.Values
	scan.bind(&vs)
	assert.EqualValues(t, 15, vs.Floor)
	f.lower(rowAt(30))
	scan = f.scan(st, true)
	scan.bind(&vs)
	assert.EqualValues(t, 15, vs.Floor, "releasing a later row does not raise the floor")
}

// A claim that started before the release must not raise the floor above the released row.
func TestCursor_ConcurrentClaimDoesNotSkipReleasedRow(t *testing.T) {
	var f cursor
	st := floorClaim(schema.ParamFloorID)
	scan := f.scan(st, true)
	scan.found([]*row{rowAt(10), rowAt(20)})
	underWay := f.scan(st, true)
	f.lower(rowAt(15))
	underWay.found([]*row{rowAt(30)})
	scan = f.scan(st, true)
	var vs schema.Values
	scan.bind(&vs)
	assert.EqualValues(t, 15, vs.Floor)
	scan.found([]*row{rowAt(16), rowAt(40)})
	scan = f.scan(st, true)
	scan.bind(&vs)
	assert.EqualValues(t, 40, vs.Floor, "a claim that started after the release may raise the floor")
}

// There is one floor per priority, unless the table has too many distinct priorities.
func TestCursor_DropsFloorsBeyondMaxLevels(t *testing.T) {
	var f cursor
	st := floorClaim(schema.ParamFloors)
	for i := range int64(schema.MaxLevels) {
		scan := f.scan(st, true)
		scan.found([]*row{{due: i, id: i, priority: i}})
	}
	scan := f.scan(st, true)
	assert.Len(t, scan.from, schema.MaxLevels)
	scan.found([]*row{{due: 1, id: int64(1), priority: 1000}})
	scan = f.scan(st, true)
	assert.Empty(t, scan.from)
	scan.found([]*row{{due: 1, id: int64(1), priority: 1}})
	assert.Empty(t, f.levels)
}

func TestCursor_OneClaimRunsTheFullScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f cursor
		st := floorClaim(schema.ParamFloorID)
		scan := f.scan(st, true)
		scan.found([]*row{rowAt(10)})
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
			scan := f.scan(st, true)
			if len(scan.from) == 0 {
				time.Sleep(cost)
				scanning += cost
			}
			scan.found([]*row{rowAt(10)})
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
		assert.EqualValues(t, 11, f.scan(st, true).from[0].Due)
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
