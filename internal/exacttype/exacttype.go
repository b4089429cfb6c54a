// Package exacttype distinguishes a type of this library from a custom type that embeds it. Their methods cannot,
// because embedding promotes them all. The outbox relay uses it to recognize the Publisher of a broker.
package exacttype

// Mark marks the struct T, which embeds it under an unexported alias. It has no size, and adds nothing to the
// exported API of T.
type Mark[T any] struct{}

func (Mark[T]) marks(v any) bool {
	_, ok := v.(*T)
	return ok
}

// Is reports whether v points to a marked struct itself, and not to a type that embeds one.
func Is(v any) bool {
	m, marked := v.(interface{ marks(any) bool })
	return marked && m.marks(v)
}
