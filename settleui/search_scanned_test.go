package settleui_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

// neverEndingTable reports each search as stopped, with the rows that it has really examined.
type neverEndingTable struct{ sqlq.Browser }

func (s neverEndingTable) WithQueue(name string) sqlq.Browser {
	return neverEndingTable{s.Browser.WithQueue(name)}
}

func (s neverEndingTable) Jobs(ctx context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	page, err := s.Browser.Jobs(ctx, q)
	page.Stopped = true
	page.Next = "more"
	return page, err
}

func TestSearch_CountsNoRowTwice(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(40, settle.Message{Body: []byte("hay"), Delay: time.Hour})
		page := d.standalone(settleui.Options{Tables: []sqlq.Browser{neverEndingTable{d.emails}}}).open("?view=search&text=needle")
		assert.Contains(t, page.text(), "The search stopped early, after 40 rows")
	})
}
