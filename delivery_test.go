package settle

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWithdraw_ReleasesOnlyUnstartedDeliveries(t *testing.T) {
	for _, kind := range []string{"handler", "lane", "batch"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var handled []string
				proceed := make(chan struct{})
				handle := func(_ context.Context, d *Delivery) Outcome {
					handled = append(handled, d.ID)
					<-proceed
					return Ack()
				}
				f := newFake("orders", Traits{})
				rt := &Runtime{Logger: slog.New(slog.DiscardHandler)}
				switch kind {
				case "handler":
					rt.Handle(f, handle, Options{MaxAttempts: 2})
				case "lane":
					rt.Handle(f, handle, Options{MaxAttempts: 2, Lane: func(*Delivery) string { return "one" }})
				case "batch":
					rt.HandleBatch(f, func(ctx context.Context, ds []*Delivery) (outcomes []Outcome) {
						for _, d := range ds {
							outcomes = append(outcomes, handle(ctx, d))
						}
						return outcomes
					}, Options{MaxAttempts: 2})
				}
				r := start(t, rt)
				synctest.Wait()
				ds := deliveries("running", "withdrawn", "past the limit", "kept")
				ds[2].Attempt = 3
				f.session(1).incoming <- ds[:1]
				synctest.Wait()
				f.session(1).incoming <- ds[1:]
				synctest.Wait()

				assert.False(t, f.r.Withdraw(ds[0]))
				assert.True(t, f.r.Withdraw(ds[2]))
				assert.True(t, f.r.Withdraw(ds[1]))
				assert.True(t, f.r.Withdraw(ds[1]), "a second call")
				close(proceed)
				synctest.Wait()
				assert.False(t, f.r.Withdraw(ds[3]), "after its handler")
				require.NoError(t, r.stop())

				got := make(map[string]Action)
				for _, s := range f.session(1).settlements() {
					got[s.Delivery.ID] = s.Verdict.Action
				}
				assert.Equal(t, map[string]Action{"running": ActionAck, "withdrawn": ActionRelease, "past the limit": ActionRelease, "kept": ActionAck}, got)
				assert.Equal(t, []string{"running", "kept"}, handled)
			})
		})
	}
}

type nativeThing struct{ n int }

type nativeWithAs struct{}

func (nativeWithAs) As(target any) bool {
	if s, ok := target.(*string); ok {
		*s = "by As"
		return true
	}
	return false
}

func TestDeliveryAs(t *testing.T) {
	d := &Delivery{Native: &nativeThing{7}}
	var thing *nativeThing
	assert.True(t, d.As(&thing))
	assert.Equal(t, 7, thing.n)
	var other *nativeWithAs
	assert.False(t, d.As(&other))
	d = &Delivery{Native: nativeWithAs{}}
	var text string
	assert.True(t, d.As(&text))
	assert.Equal(t, "by As", text)
	assert.False(t, new(Delivery).As(&text))
	assert.Panics(t, func() { d.As(nil) })
	assert.Panics(t, func() { d.As(text) })
	assert.Panics(t, func() { d.As((*string)(nil)) })
}
