package faults

import (
	"encoding/binary"
	"slices"
)

// This file reads the requests of PostgreSQL's protocol.

// The first message of a connection has a length and a code. Other codes than these begin a login.
const (
	codeCancel = 80877102
	codeTLS    = 80877103
	codeGSS    = 80877104

	// cancelKeyOffset is where the process id and the secret begin in a cancel request.
	cancelKeyOffset = 8
)

// cancelledQuery replaces a cancelled statement. The server's own error leaves the session and its
// transaction in the state that the client expects.
var cancelledQuery = simpleQuery("DO $$BEGIN RAISE 'canceling statement due to user request' USING ERRCODE = '57014'; END$$")

func simpleQuery(text string) []byte {
	length := binary.BigEndian.AppendUint32(nil, uint32(4+len(text)+1))
	return slices.Concat([]byte{'Q'}, length, []byte(text), []byte{0})
}

// readPostgres reads messages up to the first one that the server answers, such as Query or Sync.
func readPostgres(s *session) (request chunk, err error) {
	if !s.started {
		return readPostgresStart(s)
	}
	for {
		start := len(request.bytes)
		if request.bytes, err = s.read(request.bytes, 5); err != nil {
			return request, err
		}
		length := int(binary.BigEndian.Uint32(request.bytes[start+1:]))
		if request.bytes, err = s.read(request.bytes, length-4); err != nil {
			return request, err
		}
		switch request.bytes[start] {
		case 'P', 'B', 'D', 'C': // Parse, Bind, Describe and Close
		case 'E': // Execute
			request.kind = statement
		case 'Q':
			request.kind = s.kindOfQuery(request.bytes[start+5:])
			return request, nil
		default:
			return request, nil
		}
	}
}

// readPostgresStart reads a message that precedes or begins the login.
func readPostgresStart(s *session) (request chunk, err error) {
	first, err := s.client.Peek(1)
	if err != nil {
		return request, err
	}
	if first[0] != 0 { // too large for the length of such a message, so TLS has begun
		s.stopParsing()
		return request, nil
	}
	if request.bytes, err = s.read(nil, 8); err != nil {
		return request, err
	}
	length := int(binary.BigEndian.Uint32(request.bytes))
	if request.bytes, err = s.read(request.bytes, length-8); err != nil {
		return request, err
	}
	switch binary.BigEndian.Uint32(request.bytes[4:]) {
	case codeTLS: // if the server declines, the login follows in plain text
	case codeGSS:
		s.stopParsing()
	case codeCancel:
		request.kind = cancelRequest
	default:
		request.kind = login
		s.started = true
	}
	return request, nil
}
