package sqlq

import "github.com/settlemq/settle/internal/ops/search"

// ArgumentEquals returns a value for [JobFilter].Argument that selects the jobs whose arguments have exactly this
// value at a path, such as Customer or Items[0].SKU. Use it whenever the value is data. It also suits the
// Argument of package deadletter's Filter.
//
// The value must encode as a JSON string, number, boolean or null; otherwise the call that takes the filter
// fails. Pass it with the type that the arguments have, because 7 does not match "7".
func ArgumentEquals(path string, value any) string { return search.Literal(path, value) }
