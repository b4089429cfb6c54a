package backend

// This file distinguishes a type of this library from a custom type that embeds it. Their methods cannot,
// because embedding promotes them all. The outbox relay uses it to recognize the Publisher of a broker.

// ExactType marks the struct T, which embeds it under an unexported alias. It has no size, and adds nothing to the
// exported API of T.
type ExactType[T any] struct{}

func (ExactType[T]) marks(v any) bool {
	_, ok := v.(*T)
	return ok
}

// IsExactType reports whether v points to a marked struct itself, and not to a type that embeds one.
func IsExactType(v any) bool {
	m, marked := v.(interface{ marks(any) bool })
	return marked && m.marks(v)
}
