package settleui_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settleui"
)

// origin is where a request comes from. It has the header, if one is named.
type origin struct{ peer, host, header string }

func (o origin) send(ui http.Handler, r *http.Request) *httptest.ResponseRecorder {
	r.RemoteAddr = o.peer
	r.Host = o.host
	if o.header != "" {
		r.Header.Set(o.header, "192.0.2.1")
	}
	w := httptest.NewRecorder()
	ui.ServeHTTP(w, r)
	return w
}

func get(query string) *http.Request { return httptest.NewRequest(http.MethodGet, "/"+query, nil) }

func TestAccess_DefaultServesLocalRequestsWithTheToken(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "secret")
		for _, from := range []origin{
			{"127.0.0.1:50000", "localhost:8081", ""},
			{"127.0.0.1:50000", "LOCALHOST", "X-Request-Id"},
			{"127.0.0.2:50000", "127.0.0.1:9000", "X-Forwarded-For"},
			{"[::1]:50000", "[::1]:8081", ""},
			{"[::ffff:127.0.0.1]:50000", "[::1]", ""},
		} {
			assert.Equal(t, http.StatusForbidden, from.send(s.page, get(dead("letter", "1"))).Code, from)
			w := from.send(uitest.WithToken(s.page), get(dead("letter", "1")))
			assert.Equal(t, http.StatusOK, w.Code, from)
			assert.Contains(t, w.Body.String(), "secret", from)
		}
	})
}

func TestAccess_DefaultRejectsOtherRequestsDespiteTheToken(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		asked := false
		s := serve(t, settleui.Options{
			Title:     "secret",
			MayChange: func(*http.Request) bool { asked = true; return true },
			MaySee:    func(*http.Request, settleui.Field) bool { asked = true; return true },
		}, "secret")
		reasons := make(map[origin]string)
		for _, peer := range []string{"192.0.2.1:50000", "10.0.0.7:50000", "[2001:db8::1]:50000", "[::ffff:192.0.2.1]:1", "@", ""} {
			reasons[origin{peer, "localhost", ""}] = "its peer"
		}
		for _, host := range []string{"shop.example:8081", "localhost.example.com", "127.0.0.1.example.com", "192.0.2.1", "0.0.0.0:8081", ""} {
			reasons[origin{"127.0.0.1:50000", host, ""}] = "its Host"
		}
		for from, reason := range reasons {
			for _, r := range []*http.Request{get(""), get(dead("letter", "1")), get("?asset=style.css"), get("?argument=1"), post(dead(), "pause")} {
				w := from.send(uitest.WithToken(s.page), r)
				assert.Equal(t, http.StatusForbidden, w.Code, from)
				assert.Contains(t, w.Body.String(), reason, from)
				assert.Contains(t, w.Body.String(), "Options.Allow", from)
				assert.NotContains(t, w.Body.String(), "secret", from)
			}
		}
		assert.False(t, asked, "MaySee and MayChange may assume an allowed request")
		assert.False(t, s.sub.Status().PauseRequested)
	})
}

func TestAccess_AllowAloneDecides(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{Allow: func(r *http.Request) bool { return r.Header.Get("X-User") == "ann" }})
		w := origin{"127.0.0.1:50000", "localhost", ""}.send(uitest.WithToken(s.page), post(dead(), "pause"))
		assert.Equal(t, http.StatusForbidden, w.Code)
		assert.Contains(t, w.Body.String(), "Options.Allow")
		assert.False(t, s.sub.Status().PauseRequested)

		r := post(dead(), "pause")
		r.Header.Set("X-User", "ann")
		assert.Equal(t, http.StatusSeeOther, origin{"192.0.2.1:50000", "shop.example", "X-Forwarded-For"}.send(s.page, r).Code)
		assert.Equal(t, settle.StatePaused, s.sub.Status().State)
	})
}

func TestAccess_StandaloneIsClosedToo(t *testing.T) {
	w := origin{"192.0.2.1:50000", "localhost", ""}.send(settleui.NewStandalone(settleui.Options{}), get(""))
	assert.Equal(t, http.StatusForbidden, w.Code)
}

func TestAccess_LoggedLinkNamesTheServersOwnAddress(t *testing.T) {
	var log logBuffer
	server := httptest.NewServer(settleui.NewStandalone(settleui.Options{Logger: log.logger()}))
	defer server.Close()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, nil)
	require.NoError(t, err)
	request.Host = "localhost:1"
	response, err := server.Client().Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	assert.Contains(t, log.String(), server.URL+"/?token=")
}
