package pulsar

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestControlName_IsTheSameForEverySpelling(t *testing.T) {
	t.Parallel()
	for want, all := range map[string][]*Subscription{
		"a/s":             {{Topic: "a"}, {Topic: "public/default/a"}, {Topics: []string{"persistent://public/default/a"}}},
		"a,t/n/b/s":       {{Topics: []string{"a", "t/n/b"}}, {Topics: []string{"persistent://t/n/b", "a"}}},
		"b{3,40}x{1,2}/s": {{TopicPattern: "b{3,40}x{1,2}"}, {TopicPattern: "persistent://public/default/b{3,40}x{1,2}"}},
		"chosen":          {{Topic: "a", ControlName: "chosen"}},
	} {
		for _, s := range all {
			s.SubscriptionName = "s"
			assert.Equal(t, want, s.Place().ControlName())
		}
	}
}
