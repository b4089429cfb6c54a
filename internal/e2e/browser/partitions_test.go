//go:build !basic

package browser

import (
	"context"
	"net/url"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

type partitioned struct{ settle.Source }

func (partitioned) Partitions(context.Context) ([]settle.Partition, error) {
	const owner = "billing-5f0c1d2e-91ab-4c3d-8e7f-0123456789ab"
	waiting := []settle.WaitingRecord{{Offset: 912_002_041, Attempts: 3, Due: time.Now().Add(time.Hour)}, {Offset: 912_002_050}}
	return []settle.Partition{
		{Topic: "orders", Owner: owner, Host: "10.0.4.7", Committed: 7310, End: 8311, Backlog: 1001, BehindTransaction: 1001},
		{Topic: "orders", Number: 1, Owner: owner, Host: "10.0.4.7", Committed: 912_002_041, End: 912_007_042, Backlog: 2, Waiting: waiting},
		{Topic: "orders.billing.retry", Committed: -1},
	}, nil
}

func TestPartitions_PassAxeAndFitNarrowScreens(t *testing.T) {
	tab := newTab(t)
	source := partitioned{new(settlemem.Broker).Queue("orders")}
	rt := &settle.Runtime{}
	rt.Handle(source, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	server := serveSignedIn(settleui.New(rt, settleui.Options{}))
	defer server.Close()
	for scheme, width := range map[string]int64{"dark": 360, "light": 1200} {
		tab.emulate(scheme, width)
		tab.do(chromedp.Navigate(server.URL + "?view=partitions&source=" + url.QueryEscape(source.Name())))
		tab.awaitText("#partitions", "1:912002041")
		assert.LessOrEqual(t, evaluate(tab, chromedp.Evaluate[int64](`document.documentElement.scrollWidth`)), width)
		tab.checkAccessibility()
	}
}
