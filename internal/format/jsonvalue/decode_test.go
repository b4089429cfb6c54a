package jsonvalue

import (
	"bytes"
	"compress/gzip"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDecompress_StopsAtTheLimit(t *testing.T) {
	const limit = 1 << 20
	var buf bytes.Buffer
	w := gzip.NewWriter(&buf)
	_, err := w.Write(make([]byte, limit))
	require.NoError(t, err)
	require.NoError(t, w.Close())
	member := buf.Bytes()
	body, err := decompress(member, limit)
	require.NoError(t, err)
	assert.Len(t, body, limit)
	// Concatenated members decompress as one stream, here of 4 GiB.
	_, err = decompress(bytes.Repeat(member, 4096), limit)
	assert.ErrorContains(t, err, "exceeds 1 MiB")
}
