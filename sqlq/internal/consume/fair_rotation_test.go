package consume

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRotation_LengthensTurnsOnlyWhileRoundsStayShort(t *testing.T) {
	const tenants, each, claim = 100, 1000, 8
	for pause, want := range map[time.Duration]int{time.Millisecond: 1, 200 * time.Millisecond: claim} {
		synctest.Test(t, func(t *testing.T) {
			r := newRotation(segmentKey{}, limitKey{})
			for id := range int64(tenants * each) {
				r.add(strconv.FormatInt(id/each, 10), position{id: id})
			}
			var last []*tenant
			for began := time.Now(); time.Since(began) < 3*time.Second; time.Sleep(pause) {
				last = r.next(claim, nil)
				r.take(&search{want: claim}, last)
			}
			assert.Len(t, last, want, "the tenants of a claim, with one every %v", pause)
		})
	}
}
