package action

import (
	"context"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/search"
)

// HintTime is how long a search for similar paths should take.
const HintTime = 500 * time.Millisecond

// SimilarPaths is like [sqlq.JobPage].SimilarPaths for a filter that matches no dead letter. It examines dead
// letters for the given time.
func SimilarPaths(ctx context.Context, q deadletter.Queue, f deadletter.Filter, timeout time.Duration) ([]string, error) {
	argument, err := search.ParseArgument(f.Argument)
	if err != nil || f.Argument == "" {
		return nil, err
	}
	hint := argument.Hint()
	only := f.Only
	f.Argument = ""
	f.Only = func(l *deadletter.Letter) bool {
		if only == nil || only(l) {
			hint.Add(l.Message.Body)
		}
		return false
	}
	_, err = deadletter.Search(ctx, q, deadletter.Query{Filter: f, Newest: true}, timeout)
	return hint.Paths(), err
}
