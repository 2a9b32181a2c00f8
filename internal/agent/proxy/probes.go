package proxy

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http2"
	health "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
)

// This file limits probers to health checks. A prober must reach every instance, whatever its caller policy, so
// otherwise its key would open every service.

const (
	// probeIdleTimeout closes the connections of a prober that has vanished. Each probe has a connection of its own.
	probeIdleTimeout = time.Minute
	// maxProbeBytes is how much of a message a probe sends or reads.
	maxProbeBytes = 4 << 10
)

// serveProbes passes the health checks on a prober's connection to backend, until either is closed. It allows GET
// without a body, of whose response the prober gets only what it evaluates, and gRPC's Health/Check.
func serveProbes(prober, backend net.Conn) {
	defer backend.Close()
	var dial sync.Once
	transport := &http.Transport{DisableCompression: true, Protocols: new(http.Protocols)}
	transport.DialContext = func(context.Context, string, string) (conn net.Conn, err error) {
		err = net.ErrClosed // only this connection is known to lead to the instance
		dial.Do(func() { conn, err = backend, nil })
		if err == nil && transport.Protocols.UnencryptedHTTP2() {
			conn = &confirmedHTTP2{Conn: conn, in: bufio.NewReader(conn)}
		}
		return conn, err
	}
	var chooseProtocol sync.Once
	forward := &httputil.ReverseProxy{
		Transport: transport, ModifyResponse: keepOnlyStatus,
		Rewrite: func(r *httputil.ProxyRequest) {
			chooseProtocol.Do(func() {
				transport.Protocols.SetHTTP1(r.In.ProtoMajor == 1)
				transport.Protocols.SetUnencryptedHTTP2(r.In.ProtoMajor == 2)
			})
			r.Out.URL.Scheme, r.Out.URL.Host, r.Out.URL.RawQuery = "http", backend.RemoteAddr().String(), r.In.URL.RawQuery
			for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
				r.Out.Header[name] = r.In.Header[name] // a probe imitates a gateway's request
			}
			for _, name := range []string{"X-Http-Method-Override", "X-Http-Method", "X-Method-Override"} {
				r.Out.Header.Del(name)
			}
		},
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { prober.Close() }, // a status would pass for the instance's
	}
	l := &singleListener{conns: make(chan net.Conn, 1), addr: prober.LocalAddr()}
	l.conns <- struct{ net.Conn }{prober} // the server must not take it for a TLS connection with a negotiated protocol
	server := &http.Server{
		ReadHeaderTimeout: probeIdleTimeout, IdleTimeout: probeIdleTimeout, Protocols: new(http.Protocols),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			isGet := r.Method == http.MethodGet && r.ContentLength == 0 && r.Header.Get("Upgrade") == ""
			if !isGet && (r.Method != http.MethodPost || r.ProtoMajor != 2 || r.RequestURI != health.Health_Check_FullMethodName) {
				http.Error(w, "a prober may send only health checks", http.StatusForbidden)
				return
			}
			r.Body = http.MaxBytesReader(w, r.Body, maxProbeBytes)
			forward.ServeHTTP(finalResponseWriter{w}, r)
		}),
		ConnState: func(_ net.Conn, state http.ConnState) {
			if state == http.StateClosed {
				l.Close()
			}
		},
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	_ = server.Serve(l) // it ends with the connection
}

// keepOnlyStatus reduces the response to an HTTP probe, or to a supposed gRPC probe of a server without gRPC.
func keepOnlyStatus(r *http.Response) error {
	if r.Request.Method == http.MethodPost && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		return nil
	}
	_, err := io.Copy(io.Discard, io.LimitReader(r.Body, maxProbeBytes)) // a body that hangs fails the probe
	err = cmp.Or(err, r.Body.Close())
	r.Header = http.Header{"Location": r.Header["Location"], netprobe.InstanceHeader: r.Header[netprobe.InstanceHeader]}
	r.Body, r.ContentLength, r.Trailer = http.NoBody, 0, nil
	return err
}

// finalResponseWriter drops interim responses, such as 103 Early Hints.
type finalResponseWriter struct{ http.ResponseWriter }

func (w finalResponseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w finalResponseWriter) WriteHeader(status int) {
	if status >= http.StatusOK {
		w.ResponseWriter.WriteHeader(status)
	}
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
