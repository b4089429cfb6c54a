package jsonvalue

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"unicode/utf16"
)

// This file decodes JSON message bodies for settle.JSON and package job.

// MaxDecompressedSize is settle.MaxDecompressedSize.
const MaxDecompressedSize = 64 << 20

// Unmarshal decodes a body as JSON into v. No valid JSON text starts with a byte order mark or with
// the signature of gzip or zlib, so the first bytes identify the encoding. That also covers
// producers that omit the content encoding or use it for a character set. The text of an error quotes
// nothing of the body.
func Unmarshal(body []byte, contentEncoding string, v any) error {
	body, err := decompress(body, MaxDecompressedSize)
	if err == nil {
		body, err = withoutBOM(body)
	}
	if err != nil {
		return err
	}
	if err = json.Unmarshal(body, v); err == nil {
		return nil
	}
	err = describeDecoding(body, reflect.TypeOf(v), err)
	if !json.Valid(body) && isUnsupportedCompression(contentEncoding) {
		return fmt.Errorf("content encoding %q is not supported; use gzip or deflate, or decode the body in your own Handler: %w",
			contentEncoding, err)
	}
	return err
}

func isUnsupportedCompression(encoding string) bool {
	switch strings.ToLower(encoding) {
	case "br", "zstd", "lz4", "snappy", "compress", "bzip2", "xz":
		return true
	}
	return false
}

// decompress returns body itself unless it is gzip or zlib data. limit is in bytes.
func decompress(body []byte, limit int) ([]byte, error) {
	var r io.Reader
	var err error
	var encoding string
	switch {
	case len(body) < 2:
		return body, nil
	case body[0] == 0x1f && body[1] == 0x8b:
		encoding = "gzip"
		r, err = gzip.NewReader(bytes.NewReader(body))
	case body[0] == 0x78 && binary.BigEndian.Uint16(body)%31 == 0:
		encoding = "deflate"
		r, err = zlib.NewReader(bytes.NewReader(body))
	default:
		return body, nil
	}
	if err == nil {
		body, err = io.ReadAll(io.LimitReader(r, int64(limit)+1))
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("invalid %s data: %w", encoding, err)
	case len(body) > limit:
		return nil, fmt.Errorf("the decompressed %s data exceeds %d MiB (MaxDecompressedSize); publish a smaller message, "+
			"or decode the body in your own Handler", encoding, limit>>20)
	}
	return body, nil
}

// withoutBOM removes a byte order mark and converts UTF-16 to UTF-8.
func withoutBOM(body []byte) ([]byte, error) {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(body, []byte{0xff, 0xfe}):
		order = binary.LittleEndian
	case bytes.HasPrefix(body, []byte{0xfe, 0xff}):
		order = binary.BigEndian
	default:
		return bytes.TrimPrefix(body, []byte("\ufeff")), nil
	}
	if len(body)%2 != 0 {
		return nil, errors.New("invalid UTF-16: odd number of bytes")
	}
	units := make([]uint16, len(body)/2-1)
	for i := range units {
		units[i] = order.Uint16(body[2+2*i:])
	}
	return []byte(string(utf16.Decode(units))), nil
}
