package settletest

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
)

func TestRun_ConcurrencyBoundsRulesAndSerialRunsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var running, ran []string
		step := make(chan struct{})
		f := Fixture{New: func(testing.TB, Spec) *Queue { return nil }, Concurrency: 4, Serial: []Rule{RuleCap}}
		subtest := func(name string, _ func(testing.TB)) {
			mu.Lock()
			running = append(running, name)
			ran = append(ran, name)
			mu.Unlock()
			<-step
			mu.Lock()
			running = slices.DeleteFunc(running, func(n string) bool { return n == name })
			mu.Unlock()
		}
		go func() {
			for left := len(Rules()) - 1; left > 0; left-- {
				synctest.Wait()
				assert.Len(t, running, min(left, 4))
				assert.NotContains(t, running, string(RuleCap))
				step <- struct{}{}
			}
			synctest.Wait()
			assert.Equal(t, []string{string(RuleCap)}, running)
			step <- struct{}{}
		}()
		run(t, f, subtest)
		assert.Len(t, ran, len(Rules()))
	})
}
