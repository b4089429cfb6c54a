package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/encoding/protowire"
)

// Command types. A BaseCommand holds its type in field 1, and its body in the field whose number
// equals the type.
const (
	typeField = 1

	commandConnect            = 2
	commandConnected          = 3
	commandSubscribe          = 4
	commandMessage            = 9
	commandFlow               = 11
	commandSuccess            = 13
	commandError              = 14
	commandCloseConsumer      = 16
	commandPartitions         = 21
	commandPartitionsResponse = 22
	commandLookup             = 23
	commandLookupResponse     = 24
	commandStats              = 25
	commandStatsResponse      = 26
	commandLastID             = 29
	commandLastIDResponse     = 30
	commandTopics             = 32
	commandTopicsResponse     = 33
	commandSchema             = 34
	commandSchemaResponse     = 35
	commandAuthChallenge      = 36

	commandGetOrCreateSchema         = 39
	commandGetOrCreateSchemaResponse = 40
)

// maxFrame limits a frame that carries a schema, a topic list or a message.
const maxFrame = 128 << 20

var errNotPulsar = errors.New("the server does not speak the Pulsar protocol")

// Frame is one command of the protocol.
type Frame struct {
	Type    uint64
	Body    []byte // the protobuf message for Type
	Payload []byte // the stored entry, in a frame that delivers or sends a message
}

// Encode returns the frame as it is sent.
func (f Frame) Encode() []byte {
	command := message(nil).varint(typeField, f.Type).bytes(protowire.Number(f.Type), f.Body)
	out := binary.BigEndian.AppendUint32(nil, uint32(4+len(command)+len(f.Payload)))
	out = binary.BigEndian.AppendUint32(out, uint32(len(command)))
	return append(append(out, command...), f.Payload...)
}

// ReadFrame reads one frame.
func ReadFrame(r io.Reader) (Frame, error) { return readFrame(r, maxFrame) }

func readFrame(r io.Reader, limit uint32) (Frame, error) {
	var sizes [8]byte
	if _, err := io.ReadFull(r, sizes[:]); err != nil {
		return Frame{}, err
	}
	total := binary.BigEndian.Uint32(sizes[:4])
	command := binary.BigEndian.Uint32(sizes[4:])
	if total > limit || total < 4 || total-4 < command {
		return Frame{}, errNotPulsar
	}
	buf := make([]byte, total-4)
	if _, err := io.ReadFull(r, buf); err != nil {
		return Frame{}, err
	}
	base, err := Decode(buf[:command])
	kind := base.Varint(typeField)
	return Frame{Type: kind, Body: base.Bytes(protowire.Number(kind)), Payload: buf[command:]}, err
}

// message builds a protobuf message.
type message []byte

func (m message) varint(n protowire.Number, v uint64) message {
	return protowire.AppendVarint(protowire.AppendTag(m, n, protowire.VarintType), v)
}

func (m message) bytes(n protowire.Number, v []byte) message {
	return protowire.AppendBytes(protowire.AppendTag(m, n, protowire.BytesType), v)
}

func (m message) text(n protowire.Number, v string) message { return m.bytes(n, []byte(v)) }

// Fields is a decoded protobuf message. If a field occurs several times, the last value wins.
type Fields []field

type field struct {
	number protowire.Number
	varint uint64
	bytes  []byte
}

// Decode splits a protobuf message into its fields.
func Decode(data []byte) (Fields, error) {
	var all Fields
	for len(data) > 0 {
		number, kind, n := protowire.ConsumeTag(data)
		f := field{number: number}
		if n >= 0 {
			switch data = data[n:]; kind {
			case protowire.VarintType:
				f.varint, n = protowire.ConsumeVarint(data)
			case protowire.BytesType:
				f.bytes, n = protowire.ConsumeBytes(data)
			default:
				n = protowire.ConsumeFieldValue(number, kind, data)
			}
		}
		if n < 0 {
			return nil, fmt.Errorf("%w: %w", errNotPulsar, protowire.ParseError(n))
		}
		all = append(all, f)
		data = data[n:]
	}
	return all, nil
}

func (all Fields) last(n protowire.Number) (last field) {
	for _, f := range all {
		if f.number == n {
			last = f
		}
	}
	return last
}

// Has reports whether a field is present.
func (all Fields) Has(n protowire.Number) bool { return all.last(n).number != 0 }

// Varint returns a numeric field, or 0 if it is absent.
func (all Fields) Varint(n protowire.Number) uint64 { return all.last(n).varint }

// Bytes returns a length-delimited field, or nil if it is absent.
func (all Fields) Bytes(n protowire.Number) []byte { return all.last(n).bytes }

func (all Fields) text(n protowire.Number) string { return string(all.Bytes(n)) }

func (all Fields) repeated(n protowire.Number) (values [][]byte) {
	for _, f := range all {
		if f.number == n {
			values = append(values, f.bytes)
		}
	}
	return values
}
