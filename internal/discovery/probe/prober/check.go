package prober

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

// Kind is the protocol of a health check.
type Kind string

const (
	TCP  Kind = "tcp"  // passes if the connection is accepted; the default
	HTTP Kind = "http" // passes if a GET returns 200 to 399
	GRPC Kind = "grpc" // passes if the health service returns SERVING
)

// Check specifies how to probe a target.
type Check struct {
	Kind Kind
	// Path is the HTTP path (default "/") or the gRPC service name.
	Path    string
	Timeout time.Duration // zero means 1 s
}

// Dial opens a connection, as net.Dialer does.
type Dial func(ctx context.Context, network, address string) (net.Conn, error)

// probe runs one check. It always opens a new connection, so that it detects a closed port.
func (t *Target) probe(ctx context.Context, dial Dial) Sample {
	timeout := cmp.Or(t.Check.Timeout, time.Second)
	start := time.Now()
	probeCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var err error
	dialer := &byteCountingDialer{dial: dial}
	switch t.Check.Kind {
	case HTTP:
		err = t.checkHTTP(probeCtx, dialer.Dial)
	case GRPC:
		err = t.checkGRPC(probeCtx, dialer.Dial)
	default:
		err = t.checkTCP(probeCtx, dialer.Dial)
	}
	sample := Sample{ID: t.ID, Duration: time.Since(start), Bytes: int(dialer.bytes.Load())}
	sample.Result, sample.Detail = classifyError(err)
	return sample
}

// byteCountingDialer counts the bytes transferred on the connections that it opens.
type byteCountingDialer struct {
	dial  Dial
	bytes atomic.Int64
}

// connectBytes estimates the cost of opening and closing a connection: seven empty packets.
const connectBytes = 7 * 52

func (d *byteCountingDialer) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	d.bytes.Add(connectBytes)
	c, err := d.dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &byteCountingConn{c, d}, nil
}

type byteCountingConn struct {
	net.Conn
	dialer *byteCountingDialer
}

func (c *byteCountingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.dialer.bytes.Add(int64(n))
	return n, err
}

func (c *byteCountingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.dialer.bytes.Add(int64(n))
	return n, err
}

// classifyError converts a check's error to a result and a description.
func classifyError(err error) (eligibility.ProbeResult, string) {
	var timeout net.Error
	switch {
	case err == nil:
		return eligibility.Good, ""
	case errors.Is(err, syscall.ECONNREFUSED):
		return eligibility.Refused, "connection refused"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded), errors.As(err, &timeout) && timeout.Timeout():
		return eligibility.TimedOut, "no response before the timeout"
	}
	return eligibility.Failed, err.Error()
}

func (t *Target) checkTCP(ctx context.Context, dial Dial) error {
	c, err := dial(ctx, "tcp", t.Address)
	if err != nil {
		return err
	}
	return c.Close()
}

// instanceHeader optionally identifies the responding instance, which reveals a reused address.
const instanceHeader = "Fairlead-Instance"

const maxResponseBodyBytes = 4 << 10

func (t *Target) checkHTTP(ctx context.Context, dial Dial) error {
	path := "/" + strings.TrimPrefix(t.Check.Path, "/")
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+t.Address+path, nil)
	if err != nil {
		return err
	}
	req.Header.Set("User-Agent", "fairlead-prober")
	transport := &http.Transport{DisableKeepAlives: true, DisableCompression: true, Proxy: nil, DialContext: dial}
	defer transport.CloseIdleConnections()
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, io.LimitReader(resp.Body, maxResponseBodyBytes)); err != nil {
		return err
	}
	if resp.StatusCode < 200 || resp.StatusCode > 399 {
		return fmt.Errorf("health check returned %s", resp.Status)
	}
	if responder := resp.Header.Get(instanceHeader); responder != "" && t.ID != "" && responder != t.ID {
		return fmt.Errorf("a different instance, %q, responded at this address", responder)
	}
	return nil
}

func (t *Target) checkGRPC(ctx context.Context, dial Dial) error {
	if err := t.checkTCP(ctx, dial); err != nil { // gRPC does not expose ECONNREFUSED
		return err
	}
	c, err := grpc.NewClient("passthrough:///"+t.Address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableServiceConfig(),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return dial(ctx, "tcp", address) }))
	if err != nil {
		return err
	}
	defer c.Close()
	resp, err := health.NewHealthClient(c).Check(ctx, &health.HealthCheckRequest{Service: t.Check.Path})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		return err
	}
	if resp.GetStatus() != health.HealthCheckResponse_SERVING {
		return fmt.Errorf("gRPC health status is %s", resp.GetStatus())
	}
	return nil
}
