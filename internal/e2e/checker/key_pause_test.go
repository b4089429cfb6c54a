package checker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/control"
)

// An operator pauses a key while one app runs, and another app starts during the pause.
func TestApp_KeepsAKeyPausedInEveryProcess(t *testing.T) {
	services.Extended(t)
	onEachServer(t, nil, func(t *testing.T, w *workload) {
		ctl := w.db.control(w.setup)
		queue := w.backend.source.Place().ControlName()
		publish := func(key string) {
			w.key = key
			w.publishSimple(5)
			w.key = ""
		}
		publish("a")
		w.journal.Record(history.Event{Kind: history.Change, Limit: &history.Limit{PausedKey: "a"}})
		require.NoError(t, ctl.PauseKey(t.Context(), queue, control.KeyPause{By: control.ByKey, Key: "a"}))
		w.record(history.Changed, 0)

		w.spawn(false)
		w.awaitReady()
		w.awaitRounds(history.Propagation)
		publish("a")
		started := w.count(history.Start)
		publish("b")
		w.awaitRecovery(func() bool { return w.count(history.Start) > started })
		w.awaitRounds(5)

		w.journal.Record(history.Event{Kind: history.Change, Limit: &history.Limit{}})
		require.NoError(t, ctl.ResumeKey(t.Context(), queue, control.ByKey, "a"))
		w.record(history.Changed, 0)
		w.finish()
		w.check()
	})
}
