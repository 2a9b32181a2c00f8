package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"sync"
	"time"

	"golang.org/x/net/http2"
)

// serveRequests reads a client's connection as HTTP, until it is closed. newHandler gets a proxy that passes a request
// on to backend, in the client's version of HTTP. The two connections end together, as if they had been spliced. An
// idleTimeout of zero is unlimited.
func serveRequests(client, backend net.Conn, idleTimeout time.Duration, newHandler func(*httputil.ReverseProxy) http.HandlerFunc) {
	defer backend.Close()
	open, ended := context.WithCancel(context.Background())
	defer ended()
	server := &http.Server{ReadHeaderTimeout: idleTimeout, IdleTimeout: idleTimeout, Protocols: new(http.Protocols), ErrorLog: silent}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	server.DisableGeneralOptionsHandler = true
	server.Handler = newHandler(newForwarder(watch(backend, func() {
		go func() { _ = server.Shutdown(open) }() // it lets the responses in progress finish
	})))
	l := &singleListener{conns: make(chan net.Conn, 1), addr: client.LocalAddr()}
	defer l.Close()
	l.conns <- watch(client, ended)     // this also hides from the server that it has TLS, and a negotiated protocol
	go func() { _ = server.Serve(l) }() // it ends with l
	<-open.Done()
}

// silent discards what net/http logs, which a client could otherwise fill the log with.
var silent = log.New(io.Discard, "", 0)

// newForwarder returns a proxy that has only one connection, because no other is known to lead to the instance.
func newForwarder(backend net.Conn) *httputil.ReverseProxy {
	transport := &http.Transport{
		DisableCompression: true, Protocols: new(http.Protocols),
		MaxConnsPerHost: 1, HTTP2: &http.HTTP2Config{StrictMaxConcurrentRequests: true},
	}
	var dial, chooseProtocol sync.Once
	transport.DialContext = func(context.Context, string, string) (conn net.Conn, err error) {
		err = net.ErrClosed
		dial.Do(func() { conn, err = backend, nil })
		if err == nil && transport.Protocols.UnencryptedHTTP2() {
			conn = &confirmedHTTP2{Conn: conn, in: bufio.NewReader(conn)}
		}
		return conn, err
	}
	return &httputil.ReverseProxy{
		// Streams are flushed by default. To flush every response would separate a gRPC error from the end of its stream.
		Transport: transport, ErrorLog: silent,
		Rewrite: func(r *httputil.ProxyRequest) {
			chooseProtocol.Do(func() {
				transport.Protocols.SetHTTP1(r.In.ProtoMajor == 1)
				transport.Protocols.SetUnencryptedHTTP2(r.In.ProtoMajor == 2)
			})
			r.Out.URL.Scheme, r.Out.URL.Host, r.Out.URL.RawQuery = "http", "instance", r.In.URL.RawQuery
			for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
				r.Out.Header[name] = r.In.Header[name]
			}
		},
		ModifyResponse: func(r *http.Response) error {
			if r.Close && r.StatusCode != http.StatusSwitchingProtocols {
				r.Header.Set("Connection", "close")
			}
			return nil
		},
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }, // a status would pass for the instance's
	}
}

// watchedConn calls a function when it is first closed.
type watchedConn struct {
	net.Conn
	closed func()
}

func watch(conn net.Conn, closed func()) net.Conn { return &watchedConn{conn, sync.OnceFunc(closed)} }

func (c *watchedConn) Close() error {
	defer c.closed()
	return c.Conn.Close()
}

// confirmedHTTP2 fails a client's first write, its preface, unless the server answers in HTTP/2. Frames carry arbitrary
// bytes, which a server for another protocol could take for commands.
type confirmedHTTP2 struct {
	net.Conn
	in        *bufio.Reader
	confirmed bool
}

func (c *confirmedHTTP2) Read(p []byte) (int, error) { return c.in.Read(p) }

func (c *confirmedHTTP2) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil || c.confirmed {
		return n, err
	}
	const frameHeaderBytes = 9
	start, _ := c.in.Peek(frameHeaderBytes)
	frame, err := http2.ReadFrameHeader(bytes.NewReader(start))
	if c.confirmed = err == nil && frame.Type == http2.FrameSettings && frame.StreamID == 0; !c.confirmed {
		return n, errors.Join(errors.New("the instance does not speak HTTP/2"), c.Close())
	}
	return n, nil
}

// singleListener accepts one connection.
type singleListener struct {
	conns chan net.Conn
	addr  net.Addr
	once  sync.Once
}

func (l *singleListener) Accept() (net.Conn, error) {
	if conn, open := <-l.conns; open {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l *singleListener) Close() error {
	l.once.Do(func() { close(l.conns) })
	return nil
}

func (l *singleListener) Addr() net.Addr { return l.addr }
