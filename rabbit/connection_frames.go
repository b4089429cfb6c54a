package rabbit

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file keeps one message from ending a connection. amqp091-go closes the connection when it cannot
// decode a content header, or when one exceeds frame_max. The server relays such headers, and cannot
// split them into frames.

const (
	frameStart  = 7 // bytes of a frame's type, channel and size
	methodFrame = 1
	headerFrame = 2

	// connection.tune and tune-ok have a method ID, channel_max, frame_max and heartbeat.
	tuneMethod   = 10<<16 | 30
	tuneOKMethod = 10<<16 | 31
	tuneSize     = frameOverhead + 4 + 2 + 4 + 2
	tuneFrameMax = frameStart + 4 + 2 // the offset of frame_max
)

// frameFilter is the connection that amqp091-go uses, above any TLS. It changes two things:
//   - It rewrites the content headers that the library cannot decode; see connection_undecodable.go.
//   - It negotiates frame_max in place of the library, which thus reads frames of any size.
type frameFilter struct {
	net.Conn
	wanted   uint32        // the client's frame_max; 0: whatever the server offers
	frameMax atomic.Uint32 // the negotiated value; 0: no limit
	tuned    atomic.Bool   // connection.tune-ok was written

	// Only the library's reader uses the fields below.
	in        *bufio.Reader
	unchanged int64  // bytes of the current frame that are still to be read from in
	rewritten []byte // the rest of the current frame, if it was taken from in
}

// openFiltered runs the AMQP handshake through a frameFilter.
func openFiltered(socket net.Conn, config amqp.Config) (*amqp.Connection, error) {
	f := &frameFilter{Conn: socket, in: bufio.NewReader(socket), wanted: uint32(max(config.FrameSize, 0))}
	config.FrameSize = amqp.FrameSizeUnlimited
	client, err := amqp.Open(f, config)
	if err != nil {
		return nil, err
	}
	client.Config.FrameSize = int(f.frameMax.Load()) // the library splits bodies by it
	return client, nil
}

func (f *frameFilter) Read(p []byte) (int, error) {
	if f.unchanged == 0 && f.rewritten == nil {
		if err := f.nextFrame(); err != nil {
			return 0, err
		}
	}
	if f.rewritten != nil {
		n := copy(p, f.rewritten)
		if f.rewritten = f.rewritten[n:]; len(f.rewritten) == 0 {
			f.rewritten = nil
		}
		return n, nil
	}
	n, err := f.in.Read(p[:min(int64(len(p)), f.unchanged)])
	f.unchanged -= int64(n)
	return n, err
}

// nextFrame waits for a frame, and sets either unchanged or rewritten.
func (f *frameFilter) nextFrame() error {
	start, err := f.in.Peek(frameStart)
	if err != nil {
		return err
	}
	kind := start[0]
	size := int64(binary.BigEndian.Uint32(start[3:])) + frameOverhead
	switch tuned := f.tuned.Load(); {
	case tuned && kind == headerFrame:
		return f.nextHeader(size)
	case !tuned && kind == methodFrame && size == tuneSize:
		frame := make([]byte, tuneSize)
		if _, err := io.ReadFull(f.in, frame); err != nil {
			return err
		}
		if isTune(frame, tuneMethod) {
			f.frameMax.Store(negotiate(f.wanted, binary.BigEndian.Uint32(frame[tuneFrameMax:])))
			binary.BigEndian.PutUint32(frame[tuneFrameMax:], 0)
		}
		f.rewritten = frame
	default:
		f.unchanged = size
	}
	return nil
}

// nextHeader checks a content header. One that fits the buffer and needs no change is not copied.
func (f *frameFilter) nextHeader(size int64) error {
	if size <= int64(f.in.Size()) {
		frame, err := f.in.Peek(int(size))
		if err != nil {
			return err
		}
		if isDecodable(frame) {
			f.unchanged = size
			return nil
		}
	}
	var frame bytes.Buffer // grows as the data arrives, whatever size the frame claims
	if _, err := io.CopyN(&frame, f.in, size); err != nil {
		return err
	}
	f.rewritten = frame.Bytes()
	if !isDecodable(f.rewritten) {
		f.rewritten = makeDecodable(f.rewritten)
	}
	return nil
}

// Write puts the negotiated frame_max into connection.tune-ok, which the library writes by itself.
func (f *frameFilter) Write(p []byte) (int, error) {
	if !f.tuned.Load() && isTune(p, tuneOKMethod) {
		p = bytes.Clone(p)
		binary.BigEndian.PutUint32(p[tuneFrameMax:], f.frameMax.Load())
		f.tuned.Store(true)
	}
	return f.Conn.Write(p)
}

func isTune(frame []byte, method uint32) bool {
	return len(frame) == tuneSize && frame[0] == methodFrame && binary.BigEndian.Uint32(frame[frameStart:]) == method
}

// negotiate returns the lower of two values of frame_max, where 0 means no limit.
func negotiate(client, server uint32) uint32 {
	switch {
	case server == 0:
		return client
	case client == 0:
		return max(server, minFrameMax)
	}
	return max(min(client, server), minFrameMax)
}
