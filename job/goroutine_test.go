package job

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestParseGoroutine_ReadsTheNumber(t *testing.T) {
	for trace, want := range map[string]goroutineID{
		"goroutine 7 [running]:\nmain.main": "7",
		"goroutine 12 gp=0xc000002380 m=0":  "12",
		"goroutine 18446744073709551615 [":  "18446744073709551615",
	} {
		got, err := parseGoroutine(trace)
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
}

func TestParseGoroutine_RejectsOtherFormats(t *testing.T) {
	for _, trace := range []string{"", "goroutine", "goroutine 12", "goroutine [running] 7", "thread 7 [running]", "7 [running]"} {
		_, err := parseGoroutine(trace)
		assert.ErrorContains(t, err, "starts with "+strconv.Quote(trace))
	}
}
