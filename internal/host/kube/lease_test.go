package kube

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
)

// sharedLease is a Lease in an API server.
type sharedLease struct {
	mu      sync.Mutex
	lease   coordinationv1.Lease
	version int
}

// candidate is a process that wants the Lease.
type candidate struct {
	*Lease
	shared         *sharedLease
	cutOff, silent atomic.Bool // from the API server, and from the other process
	takeovers      atomic.Int32
	ended          chan error
	stop           context.CancelFunc
}

var errCutOff = errors.New("no route to the API server")

func (c *candidate) get(context.Context) (*coordinationv1.Lease, error) {
	c.shared.mu.Lock()
	defer c.shared.mu.Unlock()
	if c.cutOff.Load() {
		return nil, errCutOff
	}
	return c.shared.lease.DeepCopy(), nil
}

func (c *candidate) put(_ context.Context, lease *coordinationv1.Lease) error {
	s := c.shared
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.cutOff.Load() || lease.ResourceVersion != s.lease.ResourceVersion {
		return errCutOff
	}
	s.version++
	s.lease = *lease.DeepCopy()
	s.lease.ResourceVersion = strconv.Itoa(s.version)
	return nil
}

// startCandidates returns the holder of a new Lease, and a standby.
func startCandidates(t *testing.T) (first, second *candidate) {
	shared := &sharedLease{}
	first, second = &candidate{shared: shared}, &candidate{shared: shared}
	for i, c := range []*candidate{first, second} {
		other := []*candidate{second, first}[i]
		answers := func(context.Context, string) bool { return !other.silent.Load() }
		c.Lease = &Lease{store: c, self: strconv.Itoa(i), answers: answers, log: slog.New(slog.DiscardHandler)}
		ctx, stop := context.WithCancel(t.Context())
		c.ended, c.stop = make(chan error, 1), stop
		go func() {
			err := c.Acquire(ctx, c == first, func() error { c.takeovers.Add(1); return nil })
			if err == nil {
				err = c.Keep(ctx)
			}
			c.ended <- err
		}()
		time.Sleep(leaseInterval / 2)
	}
	return first, second
}

// expectWriter lets time pass, and fails if both may write at any moment, or if in the end another than want may.
func expectWriter(t *testing.T, period time.Duration, want *candidate, all ...*candidate) {
	t.Helper()
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if synctest.Wait(); all[0].mayWrite() == nil && all[1].mayWrite() == nil {
			t.Fatal("both processes may write")
		}
	}
	for _, c := range all {
		if err := c.mayWrite(); (err == nil) != (c == want) {
			t.Fatalf("process %s may write: %v", c.self, err)
		}
	}
}

func TestLease_PassesFromALostNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := startCandidates(t)
		expectWriter(t, time.Minute, first, first, second)
		first.cutOff.Store(true)
		first.silent.Store(true)
		expectWriter(t, leaseFreshness+kubeRequestAllowance, nil, first, second)
		expectWriter(t, 3*leaseInterval, second, first, second)
		first.cutOff.Store(false)
		expectWriter(t, time.Minute, second, first, second)
		if err := <-first.ended; !errors.Is(err, ErrLeaseLost) || second.takeovers.Load() != 1 {
			t.Errorf("the first ended with %v, after %d takeovers", err, second.takeovers.Load())
		}
	})
}

// kubeRequestAllowance is how long after its start a write may still take effect.
const kubeRequestAllowance = leaseExpiry - leaseFreshness - leaseInterval

func TestLease_StaysWithARuntimeThatAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := startCandidates(t)
		first.cutOff.Store(true)
		expectWriter(t, time.Hour, nil, first, second)
		first.cutOff.Store(false)
		expectWriter(t, time.Minute, first, first, second)
	})
}

func TestLease_OutlastsAnOutageOfTheAPIServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := startCandidates(t)
		first.silent.Store(true) // as with a NetworkPolicy between the two
		first.cutOff.Store(true)
		second.cutOff.Store(true)
		expectWriter(t, time.Hour, nil, first, second)
		second.cutOff.Store(false)
		expectWriter(t, 3*leaseInterval, nil, first, second)
		first.cutOff.Store(false)
		expectWriter(t, time.Minute, first, first, second)
	})
}

func TestLease_OutlastsItsDeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := startCandidates(t)
		for range 4 { // so that each is the first to notice
			first.shared.mu.Lock()
			first.shared.lease = coordinationv1.Lease{}
			first.shared.mu.Unlock()
			expectWriter(t, time.Minute+leaseInterval/4, first, first, second)
		}
	})
}

func TestLease_PassesAtOnceAfterAStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := startCandidates(t)
		first.stop()
		expectWriter(t, 2*leaseInterval, second, first, second)
	})
}
