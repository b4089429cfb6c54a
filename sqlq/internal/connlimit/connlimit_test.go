package connlimit

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestWarning_SuggestsOnlySizesThatSupportAWorker(t *testing.T) {
	opened := Pools{Setting: "MaxConns", Count: 2, Size: 16, Extra: 1}
	assert.Empty(t, opened.Warning("the limit", 33))
	assert.Regexp(t, `by 36 .*, or set MaxConns to 7 .*HandleTx.* to 5 in total$`, opened.Warning("the limit", 30))
	assert.Regexp(t, `by 56 .* single process, .* set MaxConns to 4 .* to 2 in total$`, opened.Warning("the limit", 10))
	assert.Regexp(t, `by 60 for the two processes of a rolling deploy$`, opened.Warning("the limit", 6))

	wrapped := Pools{Setting: "SetMaxOpenConns", Count: 1, Size: 16}
	assert.Contains(t, wrapped.Warning("the limit", 10), "or set SetMaxOpenConns to 4 and limit the workers to 2 in total")
}
