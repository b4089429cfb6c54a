package job

import (
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
)

// Template returns the Job of a schedule.Stored, which enqueues this type with the same arguments and
// options at every run. [Delay] and [Expires] count from each enqueue.
//
// The store's Put fails if args cannot be encoded without loss, or if an option or a default of the type
// cannot be repeated: [ID], [At], [UniquePer], [Debounce], [DebounceUpTo] or [ReportDuplicate].
func (t *Type[T]) Template(args T, options ...Option) func() (settle.Message, error) {
	options = append(slices.Clone(options), rejectFixedTime)
	return func() (settle.Message, error) { return t.Message(args, options...) }
}

// rejectFixedTime is a last option that rejects At and UniquePer, which a finished message does not show.
func rejectFixedTime(m *settle.Message) error {
	switch d := draftOf(m); {
	case !d.at.IsZero():
		return fmt.Errorf("At(%v) cannot be repeated; use Delay, which counts from each enqueue", d.at.Round(0))
	case d.period > 0:
		return errors.New("UniquePer cannot be repeated, because its key names one period; remove it, or use Unique to prevent overlap")
	}
	return nil
}
