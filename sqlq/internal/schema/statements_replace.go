package schema

// A ChangeFunc returns the change of one event, as [ChangeFor] does.
type ChangeFunc func(l *Layout, per func(string) string) Change

// ChangeReplacer is the consumer of a queue table.
type ChangeReplacer interface {
	// ReplaceChange makes the consumer apply an event with another change. Unlike a custom statement, the
	// change settles many rows with one statement. Call it before the consumer has received a row.
	ReplaceChange(e Event, change ChangeFunc) error
	// YieldOnDelay makes a delayed FIFO row go behind the rows that are due earlier, instead of blocking
	// its key. Call it before the consumer has received a row.
	YieldOnDelay()
}

// Replace compiles the statements of an event from a change other than that of [ChangeFor]. source names the
// queue in errors.
func (t *Statements) Replace(l *Layout, e Event, change ChangeFunc, source string) error {
	b := &builder{Statements: t, l: l, source: source}
	t.Events[e] = []*Statement{b.make("", l.update(change(l, NamedParam)))}
	if server, ok := l.d.(Server); ok {
		t.Many[e] = b.make("", server.Many(l, change(l, PerRow)))
	}
	t.Plain[e] = nil
	return b.err
}
