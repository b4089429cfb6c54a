package cookbook

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestFIFO_KeepsTheOrderOfAKey(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	db, err := sqlite.Open(t.TempDir()+"/moves.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	table := sqlq.Standard("jobs", "")
	table.FIFO = true // by Message.Key, in every queue of this app
	a := app.New(db, app.Config{Table: table})
	moves := a.Queue("moves", 8)
	require.NoError(t, a.Migrate(ctx))
	require.NoError(t, moves.Publish(ctx, settle.Message{Key: "ann", Body: []byte("Rome")}, settle.Message{Key: "ann", Body: []byte("Oslo")}))
	cities := make(chan string, 2)
	a.Router.Untyped = func(_ context.Context, d *settle.Delivery) settle.Outcome {
		cities <- string(d.Body)
		if len(cities) == 2 {
			stop()
		}
		return settle.Ack()
	}
	require.NoError(t, a.Run(ctx))
	require.Equal(t, []string{"Rome", "Oslo"}, []string{<-cities, <-cities})
}
