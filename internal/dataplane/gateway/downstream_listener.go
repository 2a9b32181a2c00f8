package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// downstreamListener accepts and tracks client connections. One goroutine periodically scans them for
// long-running requests, so short requests do not pay for disconnect detection.
type downstreamListener struct {
	net.Listener
	scannerAsleep atomic.Bool
	wake          chan struct{} // capacity 1

	mu   sync.Mutex
	open map[*downstreamConn]struct{}
	// lingering contains half-closed connections that are being drained. None are added once stopped is
	// set.
	lingering map[*downstreamConn]struct{}
	stopped   bool
	lingerWG  sync.WaitGroup
}

func newDownstreamListener(l net.Listener) *downstreamListener {
	return &downstreamListener{Listener: l, wake: make(chan struct{}, 1), open: map[*downstreamConn]struct{}{}, lingering: map[*downstreamConn]struct{}{}}
}

func (l *downstreamListener) Accept() (net.Conn, error) { return l.track(l.Listener.Accept()) }

func (g *Gateway) trackClients(l net.Listener, name string) net.Listener {
	return trackedListener{g.cfg.WrapListener(l, name), g.clients}
}

type trackedListener struct {
	net.Listener
	clients *downstreamListener
}

func (l trackedListener) Accept() (net.Conn, error) { return l.clients.track(l.Listener.Accept()) }

func (l *downstreamListener) track(nc net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return nil, errors.Join(fmt.Errorf("unsupported connection type %T", nc), nc.Close())
	}
	c := &downstreamConn{deadlineConn: newDeadlineConn(tcp), listener: l}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open[c] = struct{}{}
	return c, nil
}

func (l *downstreamListener) remove(c *downstreamConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, c)
}

// wakeScanner tells the goroutine that scans for long-running requests that a request has started.
func (l *downstreamListener) wakeScanner() {
	if l.scannerAsleep.Load() && l.scannerAsleep.CompareAndSwap(true, false) {
		notify.Signal(l.wake)
	}
}

// scan starts disconnect detection for requests older than scanInterval, until ctx is done. A
// disconnect is detected within twice that interval.
func (l *downstreamListener) scan(ctx context.Context) {
	tick := time.NewTimer(scanInterval)
	defer tick.Stop()
	for {
		// Set the flag first, so that every request either is seen by this scan or wakes the scanner.
		l.scannerAsleep.Store(true)
		if !l.watchSlowRequests(time.Now().Add(-scanInterval)) {
			select {
			case <-l.wake:
			case <-ctx.Done():
				return
			}
		}
		l.scannerAsleep.Store(false)
		tick.Reset(scanInterval)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// watchSlowRequests starts disconnect detection for the requests that began by cutoff. It returns
// true if there are newer requests to check later.
func (l *downstreamListener) watchSlowRequests(cutoff time.Time) (recheck bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.open {
		if c.watchIfSlow(cutoff) {
			recheck = true
		}
	}
	return recheck
}

func isTimeout(err error) bool { return errors.Is(err, os.ErrDeadlineExceeded) }
