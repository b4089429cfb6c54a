package record

// Progressing is implemented by the Native value of a delivery whose attempts count from its last progress.
// Its methods do no I/O, and are safe for concurrent use.
type Progressing interface {
	// NoteProgress makes the run count as attempt 1, because it has stored a new step.
	NoteProgress()
	// Progressed reports whether NoteProgress was called.
	Progressed() bool
}

// NoteProgress calls the method of a Native value that is [Progressing].
func NoteProgress(native any) {
	if p, ok := native.(Progressing); ok {
		p.NoteProgress()
	}
}

// Progressed calls the method of a Native value that is [Progressing], and returns false for any other.
func Progressed(native any) bool {
	p, ok := native.(Progressing)
	return ok && p.Progressed()
}

// AttemptKeeper is implemented by a [Progressing] value that ignores the progress of some deliveries.
type AttemptKeeper interface {
	// KeepsAttempts reports whether NoteProgress has no effect.
	KeepsAttempts() bool
}

// KeepsAttempts calls the method of a Native value that is an [AttemptKeeper], and returns false for any other.
func KeepsAttempts(native any) bool {
	k, ok := native.(AttemptKeeper)
	return ok && k.KeepsAttempts()
}
