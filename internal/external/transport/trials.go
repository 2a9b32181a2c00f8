package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// This file connects to instances as their clients would after a change of settings.

const (
	trialTimeout     = 5 * time.Second // for one instance
	allTrialsTimeout = 15 * time.Second
	trialsAtOnce     = 64
	trialOverride    = "; to do it anyway, add --force"
)

// trialTarget is an address on which a change is tried.
type trialTarget struct {
	name, address string
	serving       bool // it gets requests now, so failing to reach it does not mean that it is down
	deployed      bool
}

// trial tries a change on an instance, and returns the refusal if the instance would fail. conn is a new
// connection to it, or nil if dialErr says why there is none.
type trial func(ctx context.Context, t trialTarget, conn net.Conn, dialErr error) error

// runTrials returns the first refusal.
func (k *Checker) runTrials(ctx context.Context, targets []trialTarget, try trial) error {
	bounded, cancel := context.WithTimeout(ctx, allTrialsTimeout)
	defer cancel()
	trials, trialsCtx := errgroup.WithContext(bounded)
	trials.SetLimit(trialsAtOnce)
	for _, t := range targets {
		trials.Go(func() error {
			ctx, cancel := context.WithTimeout(trialsCtx, trialTimeout)
			defer cancel()
			conn, err := k.Dial(ctx, t.address)
			if err != nil {
				return try(ctx, t, nil, err)
			}
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
			return try(ctx, t, conn, nil)
		})
	}
	if err := trials.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

// reachesAny reports whether one of the targets accepts a connection.
func (k *Checker) reachesAny(ctx context.Context, targets []trialTarget) bool {
	reached := errors.New("reached") // ends the other attempts
	return errors.Is(k.runTrials(ctx, targets, func(_ context.Context, _ trialTarget, _ net.Conn, dialErr error) error {
		if dialErr != nil {
			return nil
		}
		return reached
	}), reached)
}

// handshake verifies the instance's identity. In TLS 1.3 that succeeds even if the instance then refuses the control plane.
func (k *Checker) handshake(ctx context.Context, conn net.Conn, service string) error {
	_, release, err := k.Client.Handshake(ctx, conn, service, "")
	if err == nil {
		release()
	}
	return err
}

// requireHandshake passes over an instance that cannot be reached only if it does not serve.
func (k *Checker) requireHandshake(service string) trial {
	return func(ctx context.Context, t trialTarget, conn net.Conn, dialErr error) error {
		if dialErr != nil && t.serving {
			return errcode.New(errcode.Conflict, "let the control plane reach it"+trialOverride,
				"cannot tell whether instance %s serves mTLS: %v", t.name, dialErr).WithReason("HandshakeUnverified")
		}
		if dialErr != nil {
			return nil
		}
		if err := k.handshake(ctx, conn, service); err != nil {
			return errcode.New(errcode.Conflict,
				"first make it serve TLS 1.3 with the identity service/"+service+", as docs/reference/mtls.md describes"+trialOverride,
				"cannot use mTLS: instance %s does not complete a handshake, so its requests would fail: %v", t.name, err).WithReason("HandshakeFailed")
		}
		return nil
	}
}

// requireNoHandshake refuses any instance that serves mutual TLS. No request shows, for every protocol, that it
// also accepts plaintext.
func (k *Checker) requireNoHandshake(service string) trial {
	return func(ctx context.Context, t trialTarget, conn net.Conn, dialErr error) error {
		if dialErr != nil || k.handshake(ctx, conn, service) != nil {
			return nil
		}
		return errcode.New(errcode.Conflict, "keep policy.mtls; if the instances accept plaintext too, add --force",
			"cannot turn off mTLS: instance %s serves it, and may refuse plaintext", t.name).WithReason("MTLSInUse")
	}
}

// emptySettingsFrame is what an HTTP/2 client sends after the preface.
const emptySettingsFrame = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"

// requireHTTP2 refuses an instance that answers the preface of HTTP/2 as an HTTP/1 server does.
func requireHTTP2(_ context.Context, t trialTarget, conn net.Conn, _ error) error {
	answer := firstBytes(t, conn, http2.ClientPreface+emptySettingsFrame)
	if answer != "HTTP" && !strings.HasPrefix(answer, "<") { // some answer a version that they do not know with only a page
		return nil
	}
	return errcode.New(errcode.Conflict, "keep the protocol http"+trialOverride,
		"cannot use HTTP/2 or gRPC: instance %s speaks only HTTP/1, so its requests would fail", t.name).WithReason("ProtocolUnsupported")
}

// requireHTTP1 refuses an instance that answers an HTTP/1 request with a SETTINGS frame.
func requireHTTP1(_ context.Context, t trialTarget, conn net.Conn, _ error) error {
	answer := firstBytes(t, conn, "OPTIONS * HTTP/1.1\r\nHost: fairlead\r\nConnection: close\r\n\r\n")
	if !strings.HasPrefix(answer, "\x00") || http2.FrameType(answer[3]) != http2.FrameSettings {
		return nil
	}
	return errcode.New(errcode.Conflict, "keep the protocol http2 or grpc"+trialOverride,
		"cannot use HTTP/1: instance %s speaks only HTTP/2, so its requests would fail", t.name).WithReason("ProtocolUnsupported")
}

// firstBytes returns the first four bytes of the answer to a request. It returns "", which proves nothing, if
// there are none or the target negotiates its protocol.
func firstBytes(t trialTarget, conn net.Conn, request string) string {
	if conn == nil || strings.HasPrefix(strings.ToLower(t.address), "https://") {
		return ""
	}
	_, _ = io.WriteString(conn, request) // a server that has closed the connection may have answered first
	answer := make([]byte, 4)
	if _, err := io.ReadFull(conn, answer); err != nil {
		return ""
	}
	return string(answer)
}
