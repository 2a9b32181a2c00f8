package gateway

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/gateway/upstream"
)

// beginUpgrade counts an upgraded connection to the instance, unless it already has limit of them.
func (b *backend) beginUpgrade(limit int) bool {
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	return b.queue.q.BeginUpgrade(b.inst, limit)
}

func (b *backend) endUpgrade() {
	b.queue.mu.Lock()
	defer b.queue.mu.Unlock()
	b.queue.executeLocked(b.queue.q.EndUpgrade(b.inst), nil)
}

// handleUpgradeLimit reports whether to try another instance. If not, it fails the request.
func (a *attempt) handleUpgradeLimit() (retry bool) {
	x, gq := a.exchange, a.backend.queue
	gq.mu.Lock()
	full := gq.q.UpgradesSaturated(x.g.cfg.MaxUpgrades)
	gq.mu.Unlock()
	if x.failures.unsent++; !full && x.allowRetry() {
		return true
	}
	x.result.unroutable = true
	x.setRetryAfter()
	x.fail(http.StatusServiceUnavailable, "too-many-upgrades",
		fmt.Sprintf("%s has reached its limit of %d upgraded connections", a.describeTarget(), x.g.cfg.MaxUpgrades))
	return false
}

// switchProtocols forwards a 101 response and tunnels between the client and the instance. The tunnel
// has no timeout and uses no credit.
func (a *attempt) switchProtocols(resp *http.Response) error {
	x := a.exchange
	instance, ok := resp.Body.(io.ReadWriteCloser)
	if !ok || !acceptsUpgrade(resp.Header, x.info.upgrade) {
		return fmt.Errorf("%w: switched to protocol %q, but the client requested %q",
			upstream.ErrMalformed, resp.Header.Get("Upgrade"), x.info.upgrade)
	}
	x.watchdog.clear(instanceTimeout)
	h := x.finalHeader()
	h["Connection"], h["Upgrade"] = []string{"Upgrade"}, resp.Header["Upgrade"]
	if err := a.send(resp, nil, true); err != nil {
		return err
	}
	x.watchdog.stop()
	client, buffered, err := http.NewResponseController(x.w).Hijack()
	if err != nil {
		x.watchdog.cancel(nil)
		return err
	}
	a.recordResponse(&x.result)
	a.releaseCredit()

	closeBoth := func() {
		instance.Close()
		client.Close()
	}
	defer closeBoth()
	defer context.AfterFunc(x.g.aborted, closeBoth)() // the server ignores hijacked connections
	if a.backend != nil {                             // a request to another region has none
		defer a.backend.openEnded.add(a.start, closeBoth)()
	}
	fromClient := io.MultiReader(io.LimitReader(buffered, int64(buffered.Reader.Buffered())), client)
	tunnel(client, fromClient, instance, x.firstByteTimeout(), closeBoth)
	return nil
}

// tunnel copies data in both directions until both have ended. Once one has ended, it calls abort if the
// other is idle for idleLimit, because the receiver may have closed its connection entirely.
func tunnel(client io.Writer, fromClient io.Reader, instance io.ReadWriter, idleLimit time.Duration, abort func()) {
	done, progress := make(chan struct{}, 2), make(chan struct{}, 1)
	go pipe(instance, progressReader{fromClient, progress}, done)
	go pipe(client, progressReader{instance, progress}, done)
	<-done
	idle := time.AfterFunc(idleLimit, abort)
	defer idle.Stop()
	for {
		select {
		case <-progress:
			idle.Reset(idleLimit)
		case <-done:
			return
		}
	}
}

// progressReader signals each read without blocking.
type progressReader struct {
	r        io.Reader
	progress chan<- struct{}
}

func (p progressReader) Read(b []byte) (int, error) {
	n, err := p.r.Read(b)
	notify.Signal(p.progress)
	return n, err
}

// pipe copies one direction of a tunnel and passes on its end. An error is treated like EOF.
func pipe(dst io.Writer, src io.Reader, done chan<- struct{}) {
	_, _ = io.Copy(dst, src)
	if c, ok := dst.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite()
	}
	done <- struct{}{}
}
