// Package reconnect is the connection loop of the view and route clients. Unlike a plain backoff, it
// follows a server's redirects and requested retry delays.
package reconnect

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

const (
	backoffBase = 50 * time.Millisecond
	backoffCap  = time.Second
	// attemptsToCap is the attempt at which the backoff reaches backoffCap.
	attemptsToCap = 5
	// StableAfter is how long a stream must last to reset the backoff.
	StableAfter = 5 * time.Second
)

// ErrStop is returned by Loop.RunStream to end the loop after the client has deregistered.
var ErrStop = errors.New("client deregistered")

// Rejection is the error for a stream that the server rejected or redirected.
type Rejection struct {
	Reason, Leader string        // Leader is the address to try next, if known
	RetryAfter     time.Duration // minimum wait; zero leaves it to the client
	Alternatives   []string      // other servers to try, if any
}

func (r Rejection) Error() string { return "rejected by the server: " + r.Reason }

// Loop connects to servers in turn, with exponential backoff and full jitter.
type Loop struct {
	// Addresses returns the current servers in order of preference.
	Addresses  func() []string
	Jitter     func() float64 // returns a number in [0,1)
	MaxBackoff time.Duration  // zero means backoffCap
	// JitterWindow, if set, returns the minimum period over which clients spread their reconnections.
	JitterWindow func() time.Duration
	// RunStream runs one stream and reports whether it applied any update. ErrStop stops the loop.
	RunStream    func(ctx context.Context, address string) (applied bool, err error)
	OnDisconnect func(ctx context.Context, address string, err error)
}

// Run opens one stream after another, with backoff, until ctx is done or a stream returns ErrStop.
func (l Loop) Run(ctx context.Context) {
	attempt := 0
	hint := ""
	for next := 0; ctx.Err() == nil; next++ {
		all := l.Addresses()
		address := all[next%len(all)]
		if hint != "" {
			address, hint = hint, ""
		}
		start := time.Now()
		applied, err := l.RunStream(ctx, address)
		if errors.Is(err, ErrStop) {
			return
		}
		l.OnDisconnect(ctx, address, err)
		var r Rejection
		if errors.As(err, &r) && r.Leader != "" && r.Leader != address {
			hint = r.Leader
		}
		if applied || time.Since(start) > StableAfter {
			attempt = 0
		}
		delay := max(retryAfter(err), r.RetryAfter)
		switch {
		case len(r.Alternatives) > 0:
			next = -1 // restart at the preferred address
		case delay > 0:
			hint = address // the retry time applies to this server
			// The leader expects a deferred client back soon, even if this server fails meanwhile.
			attempt = min(attempt, attemptsToCap)
		}
		retry.Sleep(ctx, l.backoff(attempt, delay, len(r.Alternatives) > 0))
		attempt++
	}
}

// backoff returns the wait before reconnecting: minDelay plus random jitter that grows with attempt.
func (l Loop) backoff(attempt int, minDelay time.Duration, redirected bool) time.Duration {
	limit := min(cmp.Or(l.MaxBackoff, backoffCap), backoffBase<<min(attempt, 10))
	if minDelay > 0 || redirected {
		limit = max(min(limit, backoffCap), minDelay/10) // separate clients given the same delay
	} else if l.JitterWindow != nil {
		limit = max(limit, l.JitterWindow()) // after a failure, many clients reconnect together
	}
	return minDelay + time.Duration(l.Jitter()*float64(limit))
}

// MaxRetryAfter caps the retry delay that a server can request.
const MaxRetryAfter = 5 * time.Minute

// retryAfter returns the delay in the error's gRPC RetryInfo, or zero.
func retryAfter(err error) (minDelay time.Duration) {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.RetryInfo); ok {
			minDelay = min(max(0, info.GetRetryDelay().AsDuration()), MaxRetryAfter)
		}
	}
	return minDelay
}

const (
	// HeartbeatInterval is the default time between a client's heartbeats.
	HeartbeatInterval = time.Second
	// IdleTimeout ends a stream on which nothing is received.
	IdleTimeout = 3 * time.Second
	// AdmissionTimeout is how long a reachable server may take to accept a stream.
	AdmissionTimeout = 15 * time.Second
	// MaxMessageSize limits a received message, in bytes.
	MaxMessageSize = 256 << 20
)

// windowSize is the HTTP/2 flow-control window of each stream and connection, in bytes.
const windowSize = 1 << 20

// DialOptions returns the options for a connection with long-lived streams. Its flow-control windows are
// fixed: to size them dynamically, gRPC would answer nearly every update with a ping.
func DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessageSize)),
		grpc.WithStaticStreamWindowSize(windowSize), grpc.WithStaticConnWindowSize(windowSize),
	}
}

// NoReplay is for long streams to which the server does not respond. Without it, gRPC keeps their first 256 KiB of
// messages for a retry, which takes megabytes of memory if they are small.
func NoReplay() grpc.CallOption { return grpc.MaxRetryRPCBufferSize(0) }

// DialTarget converts an address to a gRPC target.
func DialTarget(address string) string {
	if strings.Contains(address, "://") || strings.HasPrefix(address, "unix:") {
		return address
	}
	return "passthrough:///" + address
}

// IsSecure reports whether the connection to p provides privacy and integrity, as mutual TLS does.
func IsSecure(p *peer.Peer) bool {
	info, ok := p.AuthInfo.(interface {
		GetCommonAuthInfo() credentials.CommonAuthInfo
	})
	return ok && info.GetCommonAuthInfo().SecurityLevel == credentials.PrivacyAndIntegrity
}
