package faults

import (
	"bufio"
	"bytes"
	"io"
	"regexp"
	"sync"
	"sync/atomic"
)

// requestKind says how a slow server treats a request.
type requestKind int

const (
	otherData     requestKind = iota // passes, and is not counted
	login                            // the first request of a session
	setUp                            // a query that sets or reads the variables of a new session
	statement                        // waits
	cancelRequest                    // of PostgreSQL
	kill                             // of MySQL and MariaDB
)

// protocol reads the next request of a session's client. It can return data with an error.
type protocol func(s *session) (chunk, error)

// session divides what the client of one database connection sends into requests.
type session struct {
	protocol protocol
	replies  func() (chunk, error)
	ended    chan struct{} // closed when the server has closed the connection
	working  atomic.Bool   // the client has sent its first statement

	// Only the goroutine that reads the requests uses these.
	client   *bufio.Reader
	started  bool                  // the login has begun
	unparsed func() (chunk, error) // reads the client's data once it is encrypted or compressed

	mu        sync.Mutex    // guards the fields below
	greeting  []byte        // the server's first replies, which contain PostgreSQL's key for cancel requests
	cancelled chan struct{} // of the latest statement that waited; nil after it was closed
}

// maxGreeting bounds the greeting of a session that never sends a statement.
const maxGreeting = 16 << 10

func newSession(p protocol, client, server io.Reader) *session {
	return &session{protocol: p, client: bufio.NewReader(client), replies: chunksOf(server), ended: make(chan struct{})}
}

func (s *session) nextRequest() (chunk, error) {
	if s.unparsed != nil {
		return s.unparsed()
	}
	request, err := s.protocol(s)
	if request.kind == statement {
		s.working.Store(true)
	}
	return request, err
}

// nextReply reads the server's next chunk. It must not be called after an error.
func (s *session) nextReply() (chunk, error) {
	reply, err := s.replies()
	if !s.working.Load() {
		s.addToGreeting(reply.bytes)
	}
	if err != nil {
		close(s.ended)
	}
	return reply, err
}

func (s *session) addToGreeting(reply []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.greeting) < maxGreeting {
		s.greeting = append(s.greeting, reply...)
	}
}

// read appends the client's next n bytes to a request.
func (s *session) read(request []byte, n int) ([]byte, error) {
	buffer := bytes.NewBuffer(request)
	_, err := io.CopyN(buffer, s.client, int64(n))
	return buffer.Bytes(), err
}

// stopParsing passes the rest of the client's data through.
func (s *session) stopParsing() { s.unparsed = chunksOf(s.client) }

var (
	usesVariables = regexp.MustCompile(`(?i)^(SET|SHOW) |@@|pg_backend_pid\(`)
	usesTables    = regexp.MustCompile(`(?i)\b(FROM|INSERT|UPDATE)\b`)
)

// kindOfQuery distinguishes a statement from the queries that set up a new session.
func (s *session) kindOfQuery(text []byte) requestKind {
	if !s.working.Load() && usesVariables.Match(text) && !usesTables.Match(text) {
		return setUp
	}
	return statement
}

// beginStatement returns a channel that is closed if a cancel request for the session arrives before
// its next statement.
func (s *session) beginStatement() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancelled = make(chan struct{})
	return s.cancelled
}

// cancel cancels the waiting statement, if the server has given this key to the session.
func (s *session) cancel(key []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cancelled != nil && bytes.Contains(s.greeting, key) {
		close(s.cancelled)
		s.cancelled = nil
	}
}
