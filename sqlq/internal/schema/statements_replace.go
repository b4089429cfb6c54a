package schema

// Replace compiles the statements of an event from a change other than that of [ChangeFor]. source names the
// queue in errors.
func (t *Statements) Replace(l *Layout, e Event, change func(l *Layout, per func(string) string) Change, source string) error {
	b := &builder{Statements: t, l: l, source: source}
	t.Events[e] = []*Statement{b.make("", l.update(change(l, NamedParam)))}
	if server, ok := l.d.(Server); ok {
		t.Many[e] = b.make("", server.Many(l, change(l, PerRow)))
	}
	t.Plain[e] = nil
	return b.err
}
