package postgres

import "fmt"

// This file makes the writes of a large Steps column cheap for the server.

// ByteLength implements schema.ByteSlicer. Unlike length, it does not decompress the value.
func (dialect) ByteLength(ref string) string { return "octet_length(" + ref + ")" }

// SliceBytes implements schema.ByteSlicer. Each use of ref decompresses the value, so an empty slice avoids that.
func (dialect) SliceBytes(ref, from, length string) string {
	return fmt.Sprintf("CASE WHEN %[3]s > 0 THEN convert_from(substr(convert_to(%[1]s, 'UTF8'), %[2]s, %[3]s), 'UTF8') END", ref, from, length)
}

// FastCompression implements schema.StepsCompressor. A method that is set on the column takes precedence.
func (dialect) FastCompression() (check, choose string) {
	return "SELECT 1 FROM pg_settings WHERE name = 'default_toast_compression' AND 'lz4' = ANY(enumvals)",
		"SELECT set_config('default_toast_compression', 'lz4', true)"
}
