package symptom

// This file marks the failures of settle's background work that must not fail readiness. Every replica
// meets the same rows, triggers and privileges, so such a failure would remove all of them from their
// load balancer.

type toleratedError struct{ error }

func (e *toleratedError) Unwrap() error { return e.error }

// Tolerate marks an error that a service, a gate or Receive reports. The status and the symptoms show
// it, but it does not fail the readiness of anything that has opened. A service must therefore report
// nil once it has checked its set-up, before it meets any data. Tolerate returns nil for nil.
func Tolerate(err error) error {
	if err == nil {
		return nil
	}
	return &toleratedError{err}
}

// IsTolerated reports whether err is a result of [Tolerate]. It does not unwrap err: a custom service
// that wraps or joins such an error reports a failure of its own.
func IsTolerated(err error) bool {
	_, ok := err.(*toleratedError)
	return ok
}
