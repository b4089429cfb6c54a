package faults

import (
	"bytes"
	"encoding/binary"
)

// This file reads the requests of the protocol of MySQL and MariaDB.

// The commands that count as statements.
const (
	comQuery   = 0x03
	comPing    = 0x0e
	comExecute = 0x17
)

// The client's capabilities that make its later packets unreadable.
const (
	clientCompress = 0x0020
	clientTLS      = 0x0800
)

// readMySQL reads one packet. Its header has three bytes of length and a sequence number, which is
// zero if the packet begins a command.
func readMySQL(s *session) (request chunk, err error) {
	if request.bytes, err = s.read(nil, 4); err != nil {
		return request, err
	}
	length := int(binary.LittleEndian.Uint32(request.bytes) & 0xffffff)
	if request.bytes, err = s.read(request.bytes, length); err != nil {
		return request, err
	}
	sequence := request.bytes[3]
	payload := request.bytes[4:]
	switch {
	case !s.started:
		request.kind = login
		s.started = true
		if length < 2 || binary.LittleEndian.Uint16(payload)&(clientCompress|clientTLS) != 0 {
			s.stopParsing()
		}
	case sequence != 0, length == 0:
	case payload[0] == comQuery && bytes.HasPrefix(payload[1:], []byte("KILL ")):
		request.kind = kill
	case payload[0] == comQuery:
		request.kind = s.kindOfQuery(payload[1:])
	case payload[0] == comPing, payload[0] == comExecute:
		request.kind = statement
	}
	return request, nil
}
