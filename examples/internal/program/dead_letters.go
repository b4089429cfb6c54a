package program

import (
	"context"
	"fmt"
	"io"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// PrintDeadLetters prints the dead letters of a subscription. It then deletes them, so that the next
// run of the example starts without any.
func PrintDeadLetters(ctx context.Context, sub *settle.Subscription, out io.Writer) error {
	dead, err := deadletter.Of(sub)
	if err != nil {
		return err
	}
	letters, _, err := deadletter.List(ctx, dead, deadletter.Query{})
	if err != nil {
		return err
	}
	for _, l := range letters {
		fmt.Fprintf(out, "dead letter %s after attempt %d, because: %s\n", l.Message.Body, l.Attempts, l.Cause)
	}
	_, err = deadletter.Delete(ctx, dead, deadletter.Filter{}, deadletter.Options{})
	return err
}
