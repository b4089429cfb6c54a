package services

import (
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"
)

// Bounds of the factor that Patience applies.
const (
	suiteFactor = 4
	maxFactor   = 10
)

// Patience returns the deadline for an event that takes at most d on an idle machine. It scales d
// by the load per core. Under make, which runs several packages and servers concurrently, the
// factor is at least 4: a deadline may be computed before the load arrives.
func Patience(d time.Duration) time.Duration {
	loadavg, _ := os.ReadFile("/proc/loadavg") // Linux only; other systems count as idle
	suite := All() || os.Getenv(required) != ""
	return time.Duration(float64(d) * loadFactor(string(loadavg), runtime.NumCPU(), suite))
}

func loadFactor(loadavg string, cores int, suite bool) float64 {
	lastMinute, _, _ := strings.Cut(loadavg, " ")
	load, _ := strconv.ParseFloat(lastMinute, 64)
	least := 1.0
	if suite {
		least = suiteFactor
	}
	return min(max(load/float64(cores), least), maxFactor)
}
