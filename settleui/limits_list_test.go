package settleui_test

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
)

var (
	limitedKey       = regexp.MustCompile(`class="name">key = ([^<]*)</th>`)
	limitedQueueName = regexp.MustCompile(`<h2 id="queue-\d+">([^<]*)</h2>`)
)

// matchesOf returns the first group of each match in the page.
func (p view) matchesOf(pattern *regexp.Regexp) (all []string) {
	for _, found := range pattern.FindAllStringSubmatch(p.html, -1) {
		all = append(all, found[1])
	}
	return all
}

// limitTenants gives jobs/emails a limit for each job type, and one for each of 60 keys, which it returns.
func limitTenants(t *testing.T, ctl *control.Control) (keys []string) {
	require.NoError(t, ctl.SetLimit(t.Context(), "jobs/emails", control.Limit{By: control.ByType, Concurrency: 3}))
	for i := range 60 {
		key := fmt.Sprintf("client-%02d", i)
		require.NoError(t, ctl.SetLimit(t.Context(), "jobs/emails", control.Limit{By: control.ByKey, Key: key, Concurrency: 1}))
		keys = append(keys, key)
	}
	return keys
}

func TestLimits_HavePages(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		keys := limitTenants(t, ctl)
		v := d.standalone(settleui.Options{Control: ctl, ReadOnly: true})
		all := v.open("?view=limits")
		require.Equal(t, keys[:10], all.matchesOf(limitedKey))
		assert.Contains(t, all.text(), "each type 3")

		first := all.follow("50 more limits")
		second := first.follow("Next page")
		last := second.follow("Next page")
		assert.Equal(t, keys[:25], first.matchesOf(limitedKey))
		assert.Equal(t, keys[25:50], second.matchesOf(limitedKey))
		assert.Equal(t, keys[50:], last.matchesOf(limitedKey))
		assert.Contains(t, second.text(), "26 to 50 of 60")
		assert.Contains(t, second.text(), "each type 3", "every page has the general limits")
		assert.NotContains(t, first.text(), "Previous page")
		assert.NotContains(t, last.text(), "Next page")
		assert.Equal(t, keys[25:50], last.follow("Previous page").matchesOf(limitedKey))
		assert.Equal(t, keys[50:], v.open(limitsOfEmails+"&after=9223372036854775807").matchesOf(limitedKey))
		for _, address := range []string{limitsOfEmails + "&after=-1", "?view=limits&after=x"} {
			assert.Equal(t, http.StatusBadRequest, v.open(address).code, address)
		}
	})
}

func TestLimits_OfManyQueuesHavePages(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		var queues []string
		for i := range 12 {
			queue := fmt.Sprintf("jobs/shop-%02d", i)
			require.NoError(t, ctl.SetLimit(t.Context(), queue, control.Limit{By: control.ByKey, Key: fmt.Sprint("owner-", i), Rate: 1}))
			queues = append(queues, queue)
		}
		v := d.standalone(settleui.Options{Control: ctl})
		first := v.open("?view=limits")
		require.Equal(t, queues[:10], first.matchesOf(limitedQueueName))
		assert.Equal(t, queues[10:], first.follow("Next page").matchesOf(limitedQueueName))
		assert.Equal(t, []string{"owner-11"}, v.open("?view=limits&name=shop-11").matchesOf(limitedKey))
		assert.Equal(t, queues[11:], v.open("?view=limits&name=owner-11").matchesOf(limitedQueueName))
		assert.Equal(t, queues[10:], v.open("?view=limits&name=owner").follow("Next page").matchesOf(limitedQueueName))
		assert.Contains(t, v.open("?view=limits&name=nobody").text(), "No queue or value matches")
	})
}

func TestLimits_AreFoundByTheirKey(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		keys := limitTenants(t, ctl)
		v := d.standalone(settleui.Options{Control: ctl})
		for _, address := range []string{"?view=limits", limitsOfEmails} {
			assert.Contains(t, v.open(address).html, `<input type="search" name="name"`)
			require.Equal(t, []string{"client-57"}, v.open(address+"&name=+ENT-57").matchesOf(limitedKey))
		}
		assert.Equal(t, keys[25:50], v.open(limitsOfEmails+"&name=client").follow("Next page").matchesOf(limitedKey))
		assert.Equal(t, keys[:25], v.open("?view=limits&name=emails").follow("50 more limits").matchesOf(limitedKey))
		assert.Contains(t, v.open(limitsOfEmails+"&name=nobody").text(), "No limit for a single value matches")

		// This key sorts last, and is a part of every other key.
		page := v.post(limitsOfEmails, "do", "set limit", "by", "key", "key", "t", "concurrency", "1")
		assert.Equal(t, "t", page.matchesOf(limitedKey)[0], "a new limit is shown")
	})
}

func TestLimits_AreEditedAndRemovedOnTheirPage(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		keys := limitTenants(t, ctl)
		v := d.standalone(settleui.Options{Control: ctl})
		edit := v.open(limitsOfEmails + "&name=client&after=50").follow("Edit the limit for key = client-50")
		assert.Contains(t, edit.html, `name="key" value="client-50"`)
		require.Equal(t, keys[50:], edit.matchesOf(limitedKey))
		assert.Equal(t, keys[51:], v.post(edit.address, "do", "remove limit").matchesOf(limitedKey))
	})
}

func TestLimits_SearchRevealsNoHiddenValue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		fields := map[settleui.Field]control.By{settleui.FieldKeys: control.ByKey, settleui.FieldHeaders: control.ByHeader("tenant")}
		for field, by := range fields {
			require.NoError(t, ctl.SetLimit(t.Context(), "jobs/emails", control.Limit{By: by, Key: "ann-" + string(field), Concurrency: 1}))
		}
		for hidden := range fields {
			maySee := func(_ *http.Request, f settleui.Field) bool { return f != hidden }
			v := d.standalone(settleui.Options{Control: ctl, MaySee: maySee})
			for _, address := range []string{"?view=limits", limitsOfEmails} {
				search := func(name string) string {
					return strings.ReplaceAll(v.open(address+"&name="+name).html, name, "NAME")
				}
				assert.Equal(t, search("bob-"+string(hidden)), search("ann-"+string(hidden)), "a right guess looks like a wrong one")
				visible := v.open(address + "&name=ann-").text()
				assert.Equal(t, 1, strings.Count(visible, "Edit the limit"), "the other field is searched")
				assert.NotContains(t, visible, "= (hidden)")
				assert.Contains(t, visible, "Hidden values are not searched")
			}
		}
	})
}
