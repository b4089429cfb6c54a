package cookbook

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func Example_inOrder() {
	ctx, stop := context.WithCancel(context.Background())
	db, err := sqlite.Open("moves.db", sqlite.Options{})
	if err != nil {
		panic(err)
	}
	table := sqlq.Standard("jobs", "moves")
	table.FIFO = true // by Message.Key
	moves := db.Queue(table)
	messages := []settle.Message{{Key: "ann", Body: []byte("Rome")}, {Key: "ann", Body: []byte("Oslo")}}
	if err := errors.Join(moves.CreateTable(ctx), moves.Publish(ctx, messages...)); err != nil {
		panic(err)
	}
	rt := &settle.Runtime{}
	rt.Handle(moves, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Printf("%s moves to %s\n", d.Key, d.Body)
		if string(d.Body) == "Oslo" {
			stop()
		}
		return settle.Ack()
	}, settle.Options{Workers: 8, MaxAttempts: 10, DeadLetter: "moves.dead"})
	fmt.Println("ended:", rt.Run(ctx))
	// Output:
	// ann moves to Rome
	// ann moves to Oslo
	// ended: <nil>
}
