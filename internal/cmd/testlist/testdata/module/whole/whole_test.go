package whole

import "testing"

func TestSerial(*testing.T) {}
