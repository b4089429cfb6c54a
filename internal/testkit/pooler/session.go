package pooler

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgproto3"
)

// This file relays the messages of one connection. A request is all messages up to a Sync or a Query, and its
// reply ends with ReadyForQuery.

const (
	codeCancel = 80877102
	codeTLS    = 80877103
	headerSize = 5 // the type and the length of a message
)

// handling says what happens to the reply to one request.
type handling struct {
	hidden bool   // the pooler has sent the request
	idle   bool   // the client must not see the pooler's transaction
	done   func() // may be nil
}

type session struct {
	*Pooler
	client, server net.Conn
	replies        chan handling
	inTx           atomic.Bool
	prepared       map[string]string // the texts of statements by name
}

func (p *Pooler) serve(client net.Conn) {
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = client.Close() })
	requests := bufio.NewReader(client)
	first, err := readStart(client, requests)
	if err != nil {
		return
	}
	cancels := binary.BigEndian.Uint32(first[4:]) == codeCancel
	if cancels && p.ignoresCancels.Load() {
		return
	}
	if f := p.loginError.Load(); f != nil && !cancels {
		_, _ = client.Write(f.encode())
		return
	}
	server, err := new(net.Dialer).DialContext(ctx, "tcp", p.upstream.Host)
	if err != nil {
		return
	}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	s := &session{Pooler: p, client: client, server: server, replies: make(chan handling, 1024), prepared: map[string]string{}}
	s.send(first, handling{})
	p.running.Go(func() {
		defer close(s.replies)
		s.relayRequests(requests)
		_ = server.(*net.TCPConn).CloseWrite() // the client stays connected until its statement has ended
	})
	s.relayReplies()
	cancel()
	for h := range s.replies {
		h.finish()
	}
}

// readStart returns the message that begins a login or cancels a statement.
func readStart(client net.Conn, r *bufio.Reader) ([]byte, error) {
	for {
		message, err := readMessage(r, headerSize-1)
		if err != nil || binary.BigEndian.Uint32(message[4:]) != codeTLS {
			return message, err
		}
		if _, err := client.Write([]byte{'N'}); err != nil {
			return nil, err
		}
	}
}

// readMessage reads a message whose header ends with its length.
func readMessage(r io.Reader, header int) ([]byte, error) {
	message := make([]byte, header)
	if _, err := io.ReadFull(r, message); err != nil {
		return nil, err
	}
	length := int(binary.BigEndian.Uint32(message[header-4:]))
	message = append(message, make([]byte, length-4)...)
	_, err := io.ReadFull(r, message[header:])
	return message, err
}

func (s *session) relayRequests(r io.Reader) {
	var request []byte
	var texts []string // of the statements that the request executes
	for {
		message, err := readMessage(r, headerSize)
		if err != nil {
			return
		}
		request = append(request, message...)
		fields := strings.SplitN(string(message[headerSize:]), "\x00", 3)
		switch message[0] {
		case 'P':
			s.prepared[fields[0]] = fields[1]
			continue
		case 'B':
			texts = append(texts, s.prepared[fields[1]])
			continue
		case 'D', 'E', 'C':
			continue
		case 'Q':
			s.route(request, append(texts, fields[0]))
		case 'S':
			s.route(request, texts)
		default:
			_, _ = s.server.Write(request)
		}
		request = nil
		texts = nil
	}
}

// route sends a request, in a transaction with the standby's snapshot if it only reads.
func (s *session) route(request []byte, texts []string) {
	if s.inTx.Load() || len(texts) == 0 || slices.ContainsFunc(texts, NeedsPrimary) {
		s.send(request, handling{})
		return
	}
	snapshot, release := s.standby.use()
	if snapshot == "" {
		s.send(request, handling{})
		return
	}
	s.send(query("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT '"+snapshot+"'"), handling{hidden: true, done: release})
	s.send(request, handling{idle: true})
	s.send(query("ROLLBACK"), handling{hidden: true})
}

// send ignores a failure, which also ends relayReplies.
func (s *session) send(request []byte, h handling) {
	s.replies <- h
	_, _ = s.server.Write(request)
}

func (s *session) relayReplies() {
	r := bufio.NewReader(s.server)
	var reply []byte
	for {
		message, err := readMessage(r, headerSize)
		if err != nil {
			_, _ = s.client.Write(reply) // it may have a FATAL error
			return
		}
		switch message[0] {
		case 'R', 'A', 'S': // authentication and asynchronous messages
			_, _ = s.client.Write(message)
			continue
		}
		reply = append(reply, message...)
		if message[0] != 'Z' {
			continue
		}
		if !s.answer(reply, <-s.replies) {
			return
		}
		reply = nil
	}
}

// answer passes a whole reply to the client, and reports whether the session continues.
func (s *session) answer(reply []byte, h handling) bool {
	h.finish()
	if h.hidden {
		return true
	}
	status := &reply[len(reply)-1]
	if h.idle {
		*status = 'I'
	}
	s.inTx.Store(*status != 'I')
	if *status == 'I' && bytes.Contains(reply, []byte("INSERT 0 ")) {
		if f := s.commitError.Swap(nil); f != nil {
			_, _ = s.client.Write(f.encode())
			return false
		}
	}
	_, err := s.client.Write(reply)
	return err == nil
}

func (h handling) finish() {
	if h.done != nil {
		h.done()
	}
}

func query(text string) []byte {
	message, _ := (&pgproto3.Query{String: text}).Encode(nil) // it fails only for a huge message
	return message
}

func (f *fatal) encode() []byte {
	message, _ := (&pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: f.code, Message: f.message}).Encode(nil)
	return message
}
