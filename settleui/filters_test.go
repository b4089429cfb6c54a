package settleui_test

import (
	"html"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
)

func TestSearch_FindsAPastedValue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{Key: "ann", Type: "email", Body: []byte(`{"name":"Zo\u00eb"}`)})
		d.publish(1, settle.Message{ID: "#1001", Key: "bob ", Body: []byte("exact")})
		d.publish(1, settle.Message{Key: "bob"})
		v := d.standalone(settleui.Options{})
		for _, filter := range [][2]string{{"key", "ann "}, {"type", "\u00a0email"}, {"text", "Zoë "}, {"id", "#1"}, {"id", "#1 "}} {
			found := v.open("?" + form("view", "search", filter[0], filter[1]).Encode())
			assert.Contains(t, found.text(), "ann", filter)
			assert.Contains(t, found.text(), "so this search omits the outer spaces", filter)

			list := v.open(d.at("state", "ready", filter[0], filter[1]))
			assert.Empty(t, list.ids(), "the filter of an action is never changed: %q", filter)
			assert.Equal(t, []string{"1"}, list.follow("Search without them").ids(), filter)
		}
		for _, filter := range [][2]string{{"key", "bob "}, {"id", "#1001"}} {
			text := v.open("?" + form("view", "search", filter[0], filter[1]).Encode()).text()
			assert.Contains(t, text, "exact", filter)
			assert.NotContains(t, text, "Nothing matches", filter)
		}
		assert.NotContains(t, v.open(d.at("state", "ready", "key", "ann")).text(), "outer spaces")
	})
}

func TestSearch_KeepsAnInvalidFilterInItsForm(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{Type: "email", Body: []byte(`{"Order":10444}`)})
		v := d.standalone(settleui.Options{})
		for _, address := range []string{"?view=search", d.at("state", "ready"), inTable("state", "ready")} {
			page := v.open(address + "&argument=10444&type=email")
			assert.Equal(t, http.StatusBadRequest, page.code)
			assert.Contains(t, page.text(), `"10444" is not PATH=VALUE`)
			assert.Contains(t, page.html, `name="argument" value="10444"`)
			assert.Contains(t, page.html, `name="type" value="email"`)

			corrected := form("argument", "Order=10444")
			for _, field := range hiddenField.FindAllStringSubmatch(page.html, -1) {
				corrected.Add(field[1], html.UnescapeString(field[2]))
			}
			assert.Contains(t, v.open("?"+corrected.Encode()).text(), `{"Order":10444}`, address)
		}
	})
}
