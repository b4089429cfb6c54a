package steplog

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
)

const (
	maxFailureText   = 4 << 10
	maxFailureErrors = 64
)

// Failure is a stored error. It keeps no field of the original errors, because those may hold secrets.
type Failure struct {
	Text string `json:"text"`
	// Matches has a digest of the type and text of each error in the original's tree.
	Matches []string `json:"is,omitempty"`
}

// FailureOf returns the stored form of err.
func FailureOf(err error) *Failure {
	text := err.Error()
	if len(text) > maxFailureText {
		text = text[:maxFailureText] + "..."
	}
	f := &Failure{Text: strings.ToValidUTF8(text, "\uFFFD")}
	for queue := []error{err}; len(queue) > 0 && len(f.Matches) < maxFailureErrors; queue = queue[1:] {
		switch e := queue[0].(type) {
		case nil:
			continue
		case *Failure: // an inner job.Try has returned it
			f.add(e.Matches...)
		case interface{ Unwrap() error }:
			queue = append(queue, e.Unwrap())
		case interface{ Unwrap() []error }:
			queue = append(queue, e.Unwrap()...)
		}
		f.add(digestOf(queue[0]))
	}
	return f
}

func (f *Failure) add(digests ...string) {
	for _, digest := range digests {
		if !slices.Contains(f.Matches, digest) {
			f.Matches = append(f.Matches, digest)
		}
	}
}

func digestOf(err error) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%T %[1]v", err))
	return fmt.Sprintf("%.8x", sum[:])
}

func (f *Failure) Error() string { return f.Text }

// Is reports whether the original error wrapped one with the type and the text of target.
func (f *Failure) Is(target error) bool { return slices.Contains(f.Matches, digestOf(target)) }
