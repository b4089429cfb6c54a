package mysql

import "fmt"

// This file makes the writes of a large Steps column cheap for the server.

// ByteLength implements schema.ByteSlicer.
func (dialect) ByteLength(ref string) string { return "length(" + ref + ")" }

// SliceBytes implements schema.ByteSlicer.
func (dialect) SliceBytes(ref, from, length string) string {
	return fmt.Sprintf("substr(CAST(%s AS BINARY), %s, %s)", ref, from, length)
}
