package record

// Awaited is implemented by the Native value of a delivery whose settlement may hold up a workflow.
type Awaited interface {
	// IsAwaited reports whether the settlement should not wait for others to share its transaction.
	IsAwaited(snoozes bool) bool
}

// IsAwaited calls the method of a Native value that is [Awaited], and returns false for any other.
func IsAwaited(native any, snoozes bool) bool {
	a, ok := native.(Awaited)
	return ok && a.IsAwaited(snoozes)
}
