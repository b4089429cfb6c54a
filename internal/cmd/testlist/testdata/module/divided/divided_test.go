package divided

import "testing"

func eachServer(t *testing.T) {
	for _, server := range []string{"mysql", "mariadb"} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			t.Run("lease", func(*testing.T) {})
			t.Run("row lock", func(*testing.T) {})
		})
	}
}

func TestParallel(t *testing.T) {
	t.Parallel()
	eachServer(t)
}

func TestOverlap(t *testing.T) {
	eachServer(t)
	t.Run("sqlite", func(*testing.T) {})
}

func TestException(t *testing.T) { eachServer(t) }

func TestNested(t *testing.T) {
	t.Run("mysql", func(t *testing.T) { eachServer(t) })
}

func TestSerial(*testing.T) {}

func TestSerialWithLongerName(*testing.T) {}

func TestWithoutServer(t *testing.T) { t.Skip("no service mysql: not started") }

func FuzzSeeds(f *testing.F) {
	f.Add(1)
	f.Fuzz(func(*testing.T, int) {})
}
