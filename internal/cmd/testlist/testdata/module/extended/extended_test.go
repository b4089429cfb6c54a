//go:build !basic

package extended

import "testing"

func TestSerial(*testing.T) {}
