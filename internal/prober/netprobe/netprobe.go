// Package netprobe runs HTTP, TCP and gRPC probes. Hosts and probers both use it, so that they agree
// on what a healthy instance is.
package netprobe

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	// connectTimeout is independent of the probe's timeout, because the kernel accepts connections
	// even while the program is busy.
	connectTimeout = time.Second
	maxBodyBytes   = 4 << 10
	maxRedirects   = 10 // as in Kubernetes
)

// InstanceHeader optionally identifies the responding instance, which reveals a reused address.
const InstanceHeader = "Fairlead-Instance"

// ErrConnect is wrapped by the error of a probe that could not open a connection.
var ErrConnect = errors.New("cannot connect")

// StatusError is the error of a check to which the target responded with a failing status.
type StatusError string

func (e StatusError) Error() string { return string(e) }

func statusErrorf(format string, a ...any) error { return StatusError(fmt.Sprintf(format, a...)) }

// Dial opens a connection, as net.Dialer does.
type Dial func(ctx context.Context, network, address string) (net.Conn, error)

// DefaultDial is a Dial for short-lived connections.
func DefaultDial(ctx context.Context, network, address string) (net.Conn, error) {
	return remote.Dialer{KeepAlive: -1}.DialContext(ctx, network, address)
}

// Target is an instance to probe. It is safe for concurrent use.
type Target struct {
	ID        string // of the instance; optional
	Address   string // host:port
	UserAgent string
	// Credential is presented by mutual TLS probes, which fail without it.
	Credential credential.Source

	acceptedName atomic.Pointer[string] // the host name of the last HTTP probe that passed
	wantsHTTPS   atomic.Bool            // the instance redirects requests that did not reach a gateway over HTTPS
	redirects    sync.Map               // by path, a description of where its last probe was sent
}

// Redirects describes the redirects that the latest HTTP probes received, or returns "". It omits those
// that only ask for HTTPS.
func (t *Target) Redirects() string {
	var all []string
	t.redirects.Range(func(_, text any) bool {
		all = append(all, text.(string))
		return true
	})
	slices.Sort(all)
	return strings.Join(all, "; ")
}

// RedirectsToHTTPS reports whether the instance has redirected a probe to HTTPS.
func (t *Target) RedirectsToHTTPS() bool { return t.wantsHTTPS.Load() }

// Check runs one probe, until ctx is done, and returns nil if it passes. It always opens a new
// connection, so that it detects a closed port.
func (t *Target) Check(ctx context.Context, dial Dial, c fleet.NetworkCheck) error {
	if c.Type == fleet.ProbeHTTP {
		return t.checkHTTP(ctx, dial, c)
	}
	conn, err := t.connect(ctx, dial, c, t.hostNames(c)[0])
	if err != nil {
		return err
	}
	defer conn.Close()
	if c.Type == fleet.ProbeGRPC {
		return t.checkGRPC(ctx, conn, c)
	}
	return nil
}

// connect opens a connection, and completes the TLS handshake if the check uses TLS.
func (t *Target) connect(ctx context.Context, dial Dial, c fleet.NetworkCheck, hostName string) (net.Conn, error) {
	if c.MTLSService != "" && t.Credential == nil {
		return nil, errors.New("cannot probe with mTLS: there is no client certificate")
	}
	dialCtx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn, err := dial(dialCtx, "tcp", t.Address)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConnect, err)
	}
	if !c.TLS && c.MTLSService == "" {
		return conn, nil
	}
	// A probe sends no secrets, and certificates rarely name an instance's address.
	cfg := &tls.Config{InsecureSkipVerify: true, ServerName: (&url.URL{Host: hostName}).Hostname()}
	if c.MTLSService != "" {
		cfg = credential.ServiceTLS(t.Credential, c.MTLSService, nil)
	}
	if c.HTTP2 || c.Type == fleet.ProbeGRPC {
		cfg.NextProtos = []string{"h2"}
	}
	secure := tls.Client(conn, cfg)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = conn.Close() // the handshake's error is the one to report
		return nil, fmt.Errorf("TLS handshake failed: %w", err)
	}
	return struct{ net.Conn }{secure}, nil // hide the type, so that clients treat it as a plain connection
}

// hostNames returns the names to try, in order. It returns at least one.
func (t *Target) hostNames(c fleet.NetworkCheck) []string {
	for key, value := range c.Headers {
		if strings.EqualFold(key, "Host") {
			return []string{value}
		}
	}
	names := append(slices.Clone(c.HostNames), t.Address)
	if accepted := t.acceptedName.Load(); accepted != nil {
		names = slices.DeleteFunc(names, func(name string) bool { return name == *accepted })
		names = slices.Insert(names, 0, *accepted)
	}
	return names
}

// checkHTTP tries each host name until the instance accepts one. A service's names can change while
// an instance runs, so the instance may know only some of them.
func (t *Target) checkHTTP(ctx context.Context, dial Dial, c fleet.NetworkCheck) error {
	var rejected error
	for _, name := range t.hostNames(c) {
		status, redirect, err := t.follow(ctx, dial, c, name)
		if err != nil {
			return err
		}
		request := "GET " + requestPath(c)
		if t.redirects.Delete(c.Path); redirect != "" {
			request += " was redirected to " + redirect + ", which"
		}
		if status >= 200 && status < 400 {
			if redirect != "" {
				t.redirects.Store(c.Path, "the probe of "+requestPath(c)+" is redirected to "+redirect+", so it may not test the application")
			}
			t.acceptedName.Store(&name)
			return nil
		}
		err = statusErrorf("%s returned %d %s", request, status, http.StatusText(status))
		switch status {
		case http.StatusBadRequest, http.StatusForbidden, http.StatusNotFound, http.StatusMisdirectedRequest:
			rejected = cmp.Or(rejected, fmt.Errorf("%w for host %s", err, name))
		default:
			return err
		}
	}
	return rejected
}

func requestPath(c fleet.NetworkCheck) string { return "/" + strings.TrimPrefix(c.Path, "/") }

// follow requests the probe's path, and follows redirects within the instance as a client of a gateway
// would. It returns the last status, and the last location if the path was redirected.
func (t *Target) follow(ctx context.Context, dial Dial, c fleet.NetworkCheck, hostName string) (status int, redirect string, err error) {
	at, err := url.ParseRequestURI(requestPath(c))
	if err != nil {
		return 0, "", err
	}
	if at.Scheme, at.Host = "http", hostName; c.TLS || t.wantsHTTPS.Load() {
		at.Scheme = "https"
	}
	for range maxRedirects {
		status, location, err := t.get(ctx, dial, c, at)
		next, invalid := at.Parse(location)
		if err != nil || status/100 != 3 || location == "" || invalid != nil {
			return status, redirect, err
		}
		if next.Scheme == "https" && at.Scheme != "https" {
			at.Scheme = "https"
			t.wantsHTTPS.Store(true)
			continue
		}
		// The query may hold a token, and may differ each time.
		redirect = fmt.Sprintf("%.200s", (&url.URL{Scheme: next.Scheme, Host: next.Host, Path: next.Path}).String())
		if next.Hostname() != at.Hostname() || next.Port() != "" && next.Port() != at.Port() {
			return status, redirect, nil
		}
		if next.RequestURI() == at.RequestURI() {
			break
		}
		at.Path, at.RawPath, at.RawQuery = next.Path, next.RawPath, next.RawQuery
	}
	return 0, "", fmt.Errorf("GET %s is redirected to %s without end; probe a path that is not redirected, or make the "+
		"application trust the header X-Forwarded-Proto", requestPath(c), redirect)
}

// get sends the request that a gateway would send for u. It returns the response's status and location.
func (t *Target) get(ctx context.Context, dial Dial, c fleet.NetworkCheck, u *url.URL) (status int, location string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+t.Address+u.RequestURI(), nil)
	if err != nil {
		return 0, "", err
	}
	conn, err := t.connect(ctx, dial, c, u.Host)
	if err != nil {
		return 0, "", err
	}
	defer conn.Close()
	req.Host = u.Host
	if client, ok := conn.LocalAddr().(*net.TCPAddr); ok {
		req.Header.Set("X-Forwarded-For", client.IP.String())
	}
	req.Header.Set("X-Forwarded-Host", u.Host)
	req.Header.Set("X-Forwarded-Proto", u.Scheme)
	req.Header.Set("Forwarded", `host="`+u.Host+`";proto=`+u.Scheme)
	req.Header.Set("User-Agent", t.UserAgent)
	req.Header.Set("Accept", "*/*")
	for key, value := range c.Headers {
		req.Header.Set(key, value)
	}
	transport := &http.Transport{
		DisableKeepAlives: true, DisableCompression: true, Protocols: new(http.Protocols),
		DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil },
	}
	transport.Protocols.SetHTTP1(!c.HTTP2)
	transport.Protocols.SetUnencryptedHTTP2(c.HTTP2)
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	if responder := resp.Header.Get(InstanceHeader); responder != "" && t.ID != "" && responder != t.ID {
		return 0, "", fmt.Errorf("a different instance, %q, responded at this address", responder)
	}
	_, err = io.Copy(io.Discard, io.LimitReader(resp.Body, maxBodyBytes))
	return resp.StatusCode, resp.Header.Get("Location"), err
}

func (t *Target) checkGRPC(ctx context.Context, conn net.Conn, c fleet.NetworkCheck) error {
	client, err := grpc.NewClient("passthrough:///"+t.Address,
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableServiceConfig(),
		grpc.WithAuthority(t.hostNames(c)[0]), grpc.WithUserAgent(t.UserAgent),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return conn, nil }))
	if err != nil {
		return err
	}
	defer client.Close()
	resp, err := health.NewHealthClient(client).Check(ctx, &health.HealthCheckRequest{Service: c.GRPCService})
	switch {
	case status.Code(err) == codes.NotFound:
		return statusErrorf("the gRPC health server does not know the service %q", c.GRPCService)
	case status.Code(err) == codes.Unimplemented:
		return statusErrorf("%v", err)
	case err != nil:
		return cmp.Or(ctx.Err(), err)
	case resp.GetStatus() != health.HealthCheckResponse_SERVING:
		return statusErrorf("gRPC health status is %s", resp.GetStatus())
	}
	return nil
}
