package headers

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func nested(depth int) any {
	var v any = "leaf"
	for i := range depth {
		if i%2 == 0 {
			v = []any{v}
		} else {
			v = map[string]any{"k": v}
		}
	}
	return v
}

func TestCheck_Limits(t *testing.T) {
	type node struct{ Next *node }
	selfMap := map[string]any{}
	selfMap["h"] = selfMap
	selfList := []any{nil}
	selfList[0] = selfList
	selfNode := &node{}
	selfNode.Next = selfNode
	var selfPointer any
	selfPointer = &selfPointer
	var shared any = "leaf" // 2^25 values in 25 lists
	for range 25 {
		shared = []any{shared, shared}
	}
	rawJSON := func(depth int) json.RawMessage {
		return json.RawMessage(strings.Repeat("[", depth) + strings.Repeat("]", depth))
	}

	for name, c := range map[string]struct {
		value any
		want  error
	}{
		"nil":                 {nil, nil},
		"time":                {time.Now(), nil},
		"large bytes":         {make([]byte, 1<<20), nil},
		"deepest":             {nested(MaxDepth), nil},
		"too deep":            {nested(MaxDepth + 1), errTooDeep},
		"deepest JSON":        {rawJSON(MaxDepth), nil},
		"too deep JSON":       {rawJSON(MaxDepth + 1), errTooDeep},
		"longest list":        {make([]string, MaxValues-1), nil},
		"too long list":       {make([]string, MaxValues), errTooMany},
		"map in itself":       {selfMap, errTooDeep},
		"list in itself":      {selfList, errTooDeep},
		"struct in itself":    {selfNode, errTooDeep},
		"pointer to itself":   {selfPointer, errTooDeep},
		"shared substructure": {shared, errTooMany},
	} {
		t.Run(name, func(t *testing.T) {
			err := Check(map[string]any{"h": c.value})
			assert.ErrorIs(t, err, c.want)
			if c.want != nil {
				assert.ErrorContains(t, err, `header "h"`)
			}
		})
	}
}

func TestCheck_LeavesCapacityForOwnHeaders(t *testing.T) {
	h := map[string]any{"x-settle-cause": "timeout"}
	for i := range MaxValues - 1 {
		h[fmt.Sprint(i)] = i
	}
	h["last"] = true
	assert.NoError(t, Check(h))
	h["one more"] = true
	assert.ErrorIs(t, Check(h), errTooMany)
}

func TestCheck_FlatHeadersDoNotAllocate(t *testing.T) {
	h := map[string]any{"a": "text", "b": 1 << 40, "c": []byte("bytes")}
	assert.Zero(t, testing.AllocsPerRun(10, func() { _ = Check(h) }))
}
