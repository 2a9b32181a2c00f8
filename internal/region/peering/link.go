package peering

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

const (
	// silenceTimeout is how long a stream may be silent before it counts as broken.
	silenceTimeout = 4 * time.Second
	maxBackoff     = 2 * time.Second
	// restoredAfter is how long a peer must insist on an outdated epoch before it counts as restored from a
	// backup. A deposed leader stops much sooner.
	restoredAfter = 30 * time.Second
)

var errSilent = fmt.Errorf("no heartbeat for %s", silenceTimeout)

// link receives one peer's updates, for as long as the peering and the term last.
type link struct {
	term         *term
	region       string
	ctx          context.Context
	remove       context.CancelFunc
	cancelSender atomic.Pointer[context.CancelFunc] // ends the stream to the peer

	sentBytes, receivedBytes, connects atomic.Uint64

	saved replica // the stored state; guarded by term.writeMu

	// fencedSince and fencedAt are when the peer's leader was first and last rejected as outdated. Only run
	// uses them.
	fencedSince, fencedAt time.Time

	mu        sync.Mutex
	current   replica // only run changes it
	lastError string
	downSince time.Time // the later of the start of the term and the end of the last stream
}

func (l *link) snapshot() replica {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current
}

// verify accepts the certificate chain of the peer's control plane.
func (l *link) verify(chain []*x509.Certificate) error {
	r := l.snapshot()
	return verifyControl(chain, r.TrustDomain, r.Bundle, r.Revoked)
}

func (l *link) addresses() []string {
	if p := l.term.config.Load().peers[l.region]; p != nil && len(p.Value.Addresses) > 0 {
		return p.Value.Addresses
	}
	return l.snapshot().summary.GetIdentity().GetAddresses()
}

func (l *link) run() {
	log := l.term.cfg.Log.With("peer", l.region)
	backoff := retry.Backoff{Initial: 50 * time.Millisecond, Max: maxBackoff, Jitter: retry.EqualJitter}
	var throttle logthrottle.Throttle
	for {
		var connectedAt time.Time
		err := dialEach(l.ctx, l.term.cfg, l.addresses(), l.verify, func(c connection) (bool, error) {
			err := l.receive(c, func() {
				connectedAt = time.Now()
				throttle.RecordSuccess(connectedAt)
				log.Info("connected to a peer region", "address", c.address)
			})
			return !connectedAt.IsZero() || errcode.HasReason(err, reasonNotPeered), err
		})
		l.disconnected(err)
		if l.ctx.Err() != nil {
			return
		}
		if throttle.RecordFailure(time.Now()) && !l.snapshot().UpdatedAt.IsZero() {
			log.Warn("not receiving updates from a peer region", "error", errorText(err))
		}
		if !connectedAt.IsZero() && time.Since(connectedAt) > maxBackoff {
			backoff.Reset()
		}
		if !backoff.Sleep(l.ctx) {
			return
		}
	}
}

// receive applies one stream's messages until it fails. It calls onConnected after the first.
func (l *link) receive(c connection, onConnected func()) error {
	ctx, cancel := context.WithCancelCause(l.ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(silenceTimeout, func() { cancel(errSilent) })
	defer watchdog.Stop()
	stream, err := pb.NewPeerReplicationServiceClient(c).WatchPeer(ctx, &pb.WatchPeerRequest{})
	var verifiedAt time.Time
	for first := true; err == nil; first = false {
		var m *pb.WatchPeerResponse
		if m, err = stream.Recv(); err != nil {
			break
		}
		watchdog.Reset(silenceTimeout)
		if first != (m.Hello != nil) {
			return errors.New("the stream must have exactly one hello, at its start")
		}
		if err := l.apply(m); err != nil {
			return err
		}
		if first {
			l.connects.Add(1)
			onConnected()
		}
		// A new bundle may retire the root that authenticated this connection.
		if m.Summary != nil || time.Since(verifiedAt) >= verifyInterval {
			if err := l.verify(c.chain); err != nil {
				return err
			}
			verifiedAt = time.Now()
		}
	}
	return cmp.Or(context.Cause(ctx), errcode.FromGRPC(err))
}

func (l *link) apply(m *pb.WatchPeerResponse) error {
	size := proto.Size(m)
	l.receivedBytes.Add(uint64(size))
	before := l.snapshot()
	if m.Hello != nil && l.wasRestored(before.epochs, m.Hello) {
		before.epochs = nil
	}
	next, err := before.apply(l.region, m)
	if err != nil {
		return fmt.Errorf("cannot apply an update: %w", err)
	}
	next.UpdatedAt = time.Now()
	l.mu.Lock()
	l.current, l.lastError = next, ""
	l.mu.Unlock()
	if size > 0 {
		l.term.publish(false)
	}
	if m.Summary != nil {
		notify.Signal(l.term.unsaved)
	}
	return nil
}

// wasRestored reports whether the peer has offered only outdated epochs for restoredAfter.
func (l *link) wasRestored(epochs viewdiff.HighestEpochs, hello *pb.PeerHello) bool {
	now := time.Now()
	if _, err := epochs.Check(wire.Epoch(hello.GetEpoch()), true); err == nil {
		l.fencedAt = time.Time{}
		return false
	}
	if now.Sub(l.fencedAt) > restoredAfter/2 {
		l.fencedSince = now
	}
	l.fencedAt = now
	return now.Sub(l.fencedSince) >= restoredAfter
}

// disconnected records why there is no stream. The views remain, unless the peer has removed this region.
func (l *link) disconnected(err error) {
	l.mu.Lock()
	r := &l.current
	// The region that issued the token may connect before the other has stored the peering.
	rejected := errcode.HasReason(err, reasonNotPeered) && !r.UpdatedAt.IsZero()
	changed := r.Connected || rejected && !r.rejected
	if r.Connected {
		l.downSince = time.Now()
	}
	if rejected {
		r.rejected, r.Services, r.Declarations, r.viewBytes = true, nil, nil, 0
	}
	r.Connected, l.lastError = false, errorText(err)
	l.mu.Unlock()
	if changed {
		l.term.publish(false)
		notify.Signal(l.term.unsaved)
	}
}

// errorText returns a short, printable form of an error, whose text a peer may have chosen.
func errorText(err error) string {
	text := strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, strings.ReplaceAll(err.Error(), "\n", "; "))
	return fmt.Sprintf("%.600s", text)
}
