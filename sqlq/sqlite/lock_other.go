//go:build !(darwin || dragonfly || freebsd || linux || netbsd || openbsd)

package sqlite

import (
	"errors"
	"os"
)

// lockFile always fails, because this package knows no lock on this platform that ends with its
// process.
func lockFile(*os.File) error {
	return errors.New("this platform has no file lock that this package knows")
}
