package divided

import (
	"fmt"
	"testing"
)

func TestSlow(*testing.T) {}

func Example() {
	fmt.Println("hello")
	// Output: hello
}
