package settle

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// A session that stays open but cannot receive changes the state immediately. The state returns to
// open with the next delivery, or when the source reports a successful empty poll.
func TestStatus_ShowsReceiveFailureUntilRecovery(t *testing.T) {
	for name, heals := range map[string]func(f *fakeSource){
		"a delivery":  func(f *fakeSource) { f.session(1).incoming <- deliveries("a") },
		"an idle one": func(f *fakeSource) { f.notify(Notice{Kind: NoticeReceiving}) },
	} {
		for _, c := range []struct {
			fails func(f *fakeSource)
			state State
			err   error
		}{
			{func(f *fakeSource) { f.session(1).fail <- errTest }, StateLost, errTest},
			{func(f *fakeSource) { f.notify(Notice{Kind: NoticeFailed, Err: errGone}) }, StateRefused, errGone},
		} {
			t.Run(c.state.String()+", "+name, func(t *testing.T) {
				withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
					began := time.Now()
					c.fails(f)
					synctest.Wait()
					now := r.Status()[0]
					assert.Equal(t, c.state, now.State)
					assert.ErrorIs(t, now.Err, c.err)
					assert.Equal(t, began, now.Since)
					heals(f)
					time.Sleep(maxBackoff)
					now = r.Status()[0]
					assert.Equal(t, StateOpen, now.State)
					assert.NoError(t, now.Err)
					assert.Len(t, f.sessions, 1)
				})
			})
		}
	}
}

// Ready tolerates an outage shorter than unreadyAfter, such as a server restart. It does not
// tolerate one of a source that has never worked.
func TestReady_ToleratesShortOutage(t *testing.T) {
	for name, fails := range map[string]func(f *fakeSource){
		"a session that lives": func(f *fakeSource) { f.notify(Notice{Kind: NoticeFailed, Err: errTest}) },
		"none": func(f *fakeSource) {
			f.onOpen(func(int) error { return errTest })
			f.session(1).fail <- ErrSessionLost
		},
		"one, and then none": func(f *fakeSource) {
			f.notify(Notice{Kind: NoticeFailed, Err: errTest})
			time.Sleep(unreadyAfter / 2)
			f.onOpen(func(int) error { return errTest })
			f.session(1).fail <- ErrSessionLost
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
				time.Sleep(maxBackoff)
				began := time.Now()
				fails(f)
				synctest.Wait()
				assert.NotEqual(t, StateOpen, r.Status()[0].State)
				time.Sleep(unreadyAfter - time.Since(began) - time.Nanosecond)
				assert.NoError(t, r.Ready())
				time.Sleep(time.Nanosecond)
				assert.ErrorIs(t, r.Ready(), errTest)
			})
		})
	}
	t.Run("sessions that are lost as soon as they open", func(t *testing.T) {
		withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
			f.session(1).fail <- ErrSessionLost
			synctest.Wait()
			assert.Error(t, r.Ready())
		})
	})
}
