package settleui_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// slowCounts is a pool on which each large count takes 3 s.
type slowCounts struct{ engine.DB }

func (db slowCounts) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	if strings.Contains(text, "LIMIT 100000") && !strings.Contains(text, "settle_b") { // Depth stays fast
		time.Sleep(3 * time.Second)
	}
	return db.DB.Query(ctx, text, args...)
}

func TestCounts_SlowOnesAreMarkedAndAppearAfterARefresh(t *testing.T) {
	for name, parameters := range map[string][]string{"overview": nil, "list": {"state", "ready"}, "causes": {"view", "causes"}, "dead letters": {}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, d *database) {
				d.publish(6000, settle.Message{})
				_, err := d.SQL().Exec("UPDATE jobs SET processed_at = 1 WHERE id > 10")
				assert.NoError(t, err)
				d.Database().DB = slowCounts{d.Database().DB}
				v := d.standalone(settleui.Options{})
				address := ""
				if parameters != nil {
					address = d.at(parameters...)
				}

				began := time.Now()
				first := v.open(address).text()
				assert.Less(t, time.Since(began), time.Second)
				assert.Contains(t, first, "1,000+")
				assert.Contains(t, first, "till counting")

				time.Sleep(4*time.Second - time.Since(began))
				second := v.open(address).text()
				assert.Contains(t, second, "5,990")
				assert.Contains(t, second, "ounts from 4 s ago")
				assert.NotContains(t, second, "till counting")
			})
		})
	}
}

// blockedCounts is a queue whose counts never return.
type blockedCounts struct{ sqlq.Browser }

func (b blockedCounts) WithQueue(name string) sqlq.Browser {
	return blockedCounts{b.Browser.WithQueue(name)}
}

func (blockedCounts) CountJobs(ctx context.Context, _ string) ([]sqlq.JobCount, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestCounts_BlockedOnesDoNotHoldUpAList(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(3, settle.Message{})
		v := d.standalone(settleui.Options{Tables: []sqlq.Browser{blockedCounts{d.emails}}})
		began := time.Now()
		page := v.open(d.at("state", "ready"))
		assert.Equal(t, time.Second, time.Since(began))
		assert.Equal(t, http.StatusOK, page.code)
		assert.Len(t, page.ids(), 3)
		assert.Contains(t, page.text(), "Counts unavailable: the server did not answer in time")
	})
}
