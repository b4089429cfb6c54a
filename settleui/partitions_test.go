package settleui_test

import (
	"context"
	"database/sql"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/inbox"
)

type partitioned struct {
	settle.Source
	partitions []settle.Partition
	err        error
}

func (p *partitioned) Partitions(context.Context) ([]settle.Partition, error) {
	return p.partitions, p.err
}

func TestPartitions_AreListedBehindAnInbox(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		busy := settle.Partition{Topic: "orders", Number: 1, Owner: "<billing>", Host: "shop-1", Committed: 40, End: 9000, Backlog: 1007, BehindTransaction: 1000}
		for i := range int64(7) {
			busy.Waiting = append(busy.Waiting, settle.WaitingRecord{Offset: 40 + i, Attempts: 2, Due: time.Now().Add(3 * time.Hour)})
		}
		source := &partitioned{Source: d.emails, partitions: []settle.Partition{{Topic: "orders", Committed: -1}, busy}}
		rt := &settle.Runtime{}
		handler := func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() }
		inbox.New(d.DB, inbox.Options{Consumer: "billing"}).Handle(rt, source, handler, settle.Options{})
		v := &visitor{t: t, page: settleui.New(rt, settleui.Options{})}

		page := v.open("").follow("partitions")
		assert.Contains(t, page.text(), "orders 0 none none 0 0 0")
		assert.Contains(t, page.text(), "orders 1 1,000 behind an open transaction shop-1 <billing> 40 9000 1,007 7")
		assert.Contains(t, page.text(), "orders 1:44 2 0 in 3 h")
		assert.Contains(t, page.text(), "Showing 5 of 7")
		assert.Contains(t, page.follow("orders 1").text(), "orders 1:46")
		assert.Equal(t, http.StatusNotFound, v.open(page.address+"&id=orders:2").code)
		assert.Equal(t, http.StatusNotFound, d.standalone(settleui.Options{}).open(page.address).code)
		source.err = errors.New("the broker is unavailable")
		assert.Contains(t, v.open(page.address).text(), "the broker is unavailable")
	})
}
