package search

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHint_SuggestsArgumentsThatMatch(t *testing.T) {
	body := []byte(`{"order":10444,"qty":2,"tags":["vip"],"a.b":{"":"x"},"zeros":[0,0,0,0,0,0]}`)
	for text, want := range map[string][]string{
		"Order=10444":      {"order=10444"},
		"args.order=10444": {"order=10444"},
		`tags="vip"`:       {`tags[0]="vip"`},
		"a.b=x":            {`["a.b"][""]=x`},
		"zeros=0":          {"zeros[0]=0", "zeros[1]=0", "zeros[2]=0", "zeros[3]=0", "zeros[4]=0"},
		"order=2":          nil,
		"Order=1044":       nil,
	} {
		a, err := ParseArgument(text)
		require.NoError(t, err)
		hint := a.Hint()
		for _, body := range [][]byte{[]byte("10444"), body[1:], body, body} {
			hint.Add(body)
		}
		suggested := Suggest(text, hint.Paths())
		assert.Equal(t, want, suggested, text)
		for _, other := range suggested {
			assert.True(t, HasArgument(body, other), other)
		}
	}
}
