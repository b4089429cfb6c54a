package search

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestText_MatchesAnyJSONSpelling(t *testing.T) {
	for _, c := range []struct {
		text, body string
		want       bool
	}{
		{"Zoë", `{"name":"Zo\u00eb"}`, true},
		{"ZOË", `{"name":"Zo\u00EB"}`, true},
		{"zoë müller", `{"name":"Zo\u00cb Müller"}`, true},
		{"ok 😀", `"ok \ud83d\ude00"`, true},
		{"https://a/b?c&d", `"https:\/\/a\/b?c\u0026d"`, true},
		{"say \"hi\"\n", `"say \"hi\"\n"`, true},
		{`C:\new`, `"C:\\new"`, true},
		{`C:\new`, `C:\new`, true},
		{"Zoë", `{"Message":"{\"name\":\"Zo\\u00eb\"}"}`, true},
		{`Zo\u00eb`, `{"name":"Zoë"}`, true},
		{`Zo\u00eb`, `{"name":"Zo\u00eb"}`, true},
		{"ë", `\x \ud83d \u00 \u00eb\`, true},
		{"\xff", "\\\xff", true},
		{"Zoë", `{"name":"Zo\u00e9"}`, false},
		{"Zoë", `Zo\u00e`, false},
		{"Zoe", `{"name":"Zo\u00eb"}`, false},
	} {
		assert.Equal(t, c.want, New(c.text).In([]byte(c.body)), "%q in %s", c.text, c.body)
	}
}

func TestTrim_RemovesWhatPastingAdds(t *testing.T) {
	assert.Equal(t, "a  #b", Trim("\u200b a  #b\u00a0\t\n"))
	assert.Equal(t, "#3", Trim("#3 "))
	assert.Equal(t, "3", TrimID(" # 3\u200e"))
}
