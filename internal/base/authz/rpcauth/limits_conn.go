package rpcauth

import (
	"encoding/binary"
	"net"
	"sync"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/credentials"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

const (
	// freeConnBytes is how much a connection may hold in incomplete messages without being counted, so
	// that a principal's other connections survive while one exhausts its budget.
	freeConnBytes = 64 << 10
	// partialBytes estimates the cost of tracking one incomplete message.
	partialBytes = 256

	frameHeaderLen, messageHeaderLen = 9, 5
)

// LimitIncompleteMessages returns server credentials that close a connection once its principal's
// incomplete messages exceed the budget. gRPC buffers a whole message before it calls any hook, so they
// are measured by following the connection's HTTP/2 frames.
func LimitIncompleteMessages(creds credentials.TransportCredentials) credentials.TransportCredentials {
	return meteredCredentials{creds, new(Limiter)}
}

type meteredCredentials struct {
	credentials.TransportCredentials
	limiter *Limiter
}

func (c meteredCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err
	}
	var p identity.Peer
	if tls, ok := info.(credentials.TLSInfo); ok {
		p, _ = identity.PeerOf(tls.State) // otherwise it is counted as anonymous
	}
	p.Address = raw.RemoteAddr().String()
	m := &meteredConn{Conn: conn, frames: frameMeter{skip: len(http2.ClientPreface)}}
	m.budget, m.done = c.limiter.open(p)
	return m, info, nil
}

type meteredConn struct {
	net.Conn
	frames frameMeter // used only by Read

	mu      sync.Mutex
	budget  *budget // nil once closed
	done    func()
	charged int64
}

func (c *meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.frames.scan(p[:n])
	c.mu.Lock()
	defer c.mu.Unlock()
	want := max(0, c.frames.held-freeConnBytes)
	switch {
	case c.budget == nil || want == c.charged:
		return n, err
	case want < c.charged:
		c.budget.Release(c.charged - want)
	case !c.budget.TryAcquire(want - c.charged):
		return 0, errTooManyBytes() // gRPC closes the connection
	}
	c.charged = want
	return n, err
}

func (c *meteredConn) Close() error {
	c.mu.Lock()
	if c.budget != nil {
		c.budget.Release(c.charged)
		c.done()
		c.budget = nil
	}
	c.mu.Unlock()
	return c.Conn.Close()
}

// frameMeter counts the bytes of incomplete gRPC messages in what a client sends. It does not see the
// server end a stream, so it may count too much until the client also does.
type frameMeter struct {
	held     int64
	partials map[uint32]partialMessage // by stream

	header     [frameHeaderLen]byte // of the current frame
	headerLen  int
	data, skip int  // bytes left in the frame: of messages, and after those
	padded     bool // the next byte is the length of the padding
}

// partialMessage is a message of which some bytes, counting its header, have arrived.
type partialMessage struct{ received, length int64 }

func (m *frameMeter) scan(p []byte) {
	for len(p) > 0 {
		n := 1
		switch {
		case m.padded:
			m.padded, m.skip = false, min(int(p[0]), m.data-1)
			m.data -= 1 + m.skip
		case m.data > 0:
			n = min(m.data, len(p))
			m.data -= n
			m.addData(p[:n])
		case m.skip > 0:
			n = min(m.skip, len(p))
			m.skip -= n
		default:
			n = copy(m.header[m.headerLen:], p)
			if m.headerLen = (m.headerLen + n) % frameHeaderLen; m.headerLen == 0 {
				m.beginFrame()
			}
		}
		p = p[n:]
	}
}

func (m *frameMeter) stream() uint32 { return binary.BigEndian.Uint32(m.header[5:]) &^ (1 << 31) }

func (m *frameMeter) beginFrame() {
	length := int(binary.BigEndian.Uint32(m.header[:]) >> 8)
	switch http2.FrameType(m.header[3]) {
	case http2.FrameData:
		m.data, m.padded = length, length > 0 && http2.Flags(m.header[4]).Has(http2.FlagDataPadded)
		return
	case http2.FrameHeaders, http2.FrameRSTStream: // gRPC discards the data before either
		m.set(partialMessage{})
	}
	m.skip = length
}

func (m *frameMeter) addData(p []byte) {
	message := m.partials[m.stream()]
	for len(p) > 0 {
		n := int64(1)
		if message.received >= messageHeaderLen {
			n = min(int64(len(p)), messageHeaderLen+message.length-message.received)
		} else if message.received > 0 { // the first byte is the compression flag
			message.length = message.length<<8 | int64(p[0])
		}
		if message.received += n; message.received == messageHeaderLen+message.length {
			message = partialMessage{}
		}
		p = p[n:]
	}
	m.set(message)
}

// set records the current stream's incomplete message, or that it has none.
func (m *frameMeter) set(message partialMessage) {
	if old, ok := m.partials[m.stream()]; ok {
		m.held -= old.received + partialBytes
		delete(m.partials, m.stream())
	}
	if message.received > 0 {
		if m.partials == nil {
			m.partials = map[uint32]partialMessage{}
		}
		m.held += message.received + partialBytes
		m.partials[m.stream()] = message
	}
}
