// Package simulation tests the SQL consumer on a fake clock, against a real PostgreSQL server. A seed
// chooses a scenario for two apps, and the test checks the manual's promises. The package has no API.
//
// A seed fixes the scenario, but not the order of goroutines or the jitter of retries. Every check must
// therefore hold in any order.
package simulation
