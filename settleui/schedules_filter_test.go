package settleui_test

import (
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

var anyAddress = regexp.MustCompile(`(?:href|action)="\?([^"]*)"`)

func TestScheduleFilter_IsKeptByLinksAndForms(t *testing.T) {
	for parameter, header := range map[string]string{"schedule": headers.Entry, "stored-schedule": headers.StoredSchedule} {
		t.Run(parameter, func(t *testing.T) {
			inBubble(t, func(t *testing.T, d *database) {
				const name = `<b> & "müller" 5%`
				d.publish(2, settle.Message{Type: "report", Headers: settle.Headers{header: name}})
				d.publish(1, settle.Message{Type: "report", Headers: settle.Headers{header: name + "0"}})
				v := d.standalone(settleui.Options{})
				list := v.open(d.at("job", "1")).follow(name)
				assert.Equal(t, []string{"1", "2"}, list.ids())
				confirmation := v.open(list.address + "&ask=cancel")
				search := v.open("?" + form("view", "search", parameter, name).Encode())
				for _, page := range []view{list, confirmation, search} {
					assert.NotContains(t, page.html, "<b>")
					kept := 0
					for _, found := range anyAddress.FindAllStringSubmatch(page.html, -1) {
						query, err := url.ParseQuery(html.UnescapeString(found[1]))
						require.NoError(t, err)
						if query.Has(parameter) {
							kept++
							assert.Equal(t, name, query.Get(parameter), found[1])
						}
					}
					assert.NotZero(t, kept, page.address)
				}
				for _, page := range []view{list, search} {
					assert.Contains(t, page.html, `<input name="`+parameter+`" value="`+html.EscapeString(name))
				}
				confirmation.confirm()
				assert.Equal(t, []string{"3"}, v.open(d.at("state", "ready")).ids())
			})
		})
	}
}

func TestScheduleFilter_CombinesWithACause(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		for _, m := range [][2]string{{"a", "full"}, {"a", "unknown"}, {"b", "full"}} {
			d.publish(1, settle.Message{Type: "fail", Key: m[1], Headers: settle.Headers{headers.StoredSchedule: m[0]}})
		}
		v := d.consume(nil)
		d.await(sqlq.JobDead, 3)
		_, cause := reason.Group("rejected: full")
		list := v.open(d.at("state", "dead", "stored-schedule", "a", "cause", cause)).follow("List")
		assert.Equal(t, []string{"1"}, list.ids())
		assert.Equal(t, 1, strings.Count(list.address, "cause="))
	})
}

func TestScheduleFilter_FailsWhereItCannotApply(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		table := sqlq.Standard("bare", "emails")
		table.Headers = ""
		bare := d.Queue(table)
		require.NoError(t, bare.CreateTable(t.Context()))
		require.NoError(t, bare.Publish(t.Context(), settle.Message{Body: []byte("{}")}))
		v := d.standalone(settleui.Options{Tables: []sqlq.Browser{bare}})
		at := "?" + form("source", bare.Name(), "schedule", "a").Encode()
		for _, page := range []view{v.open(at), v.open(at + "&state=ready"), v.post(at+"&state=ready", "do", "cancel", "pick", "1"), v.open("?view=search&schedule=a")} {
			assert.Equal(t, http.StatusBadRequest, page.code, page.address)
			assert.Contains(t, page.text(), "the filter by schedule needs")
		}
	})
}
