package gateway

import (
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/gateway/spool"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// A rule's mirrors get their copies of a request once that has ended, so they cannot delay it. A copy is an errand that
// never waits: unless an instance can take it at once, it is dropped.

const (
	// maxMirroredBody is the size up to which every body, even a streamed one, can be read again.
	maxMirroredBody = spool.Unbudgeted
	// maxCopies limits the copies that a proxy has in flight to one service, and mirrorLimit the time of each.
	maxCopies, mirrorLimit = 256, time.Minute
)

// mirror is a destination for a request's copy.
type mirror struct {
	g *Gateway // that dispatches to the service; nil for the request's own
	target
	vouched []string // see rules.Guard
}

// mirroring is what a request leaves to its mirrors.
type mirroring struct {
	mirrors []mirror
	request *http.Request // nil until the request is known to be valid
}

// copyBudget counts the copies in flight to a service.
type copyBudget struct{ inFlight atomic.Int32 }

func (b *copyBudget) take() bool {
	if b.inFlight.Add(1) > maxCopies {
		b.release()
		return false
	}
	return true
}

func (b *copyBudget) release() { b.inFlight.Add(-1) }

// selectMirrors draws the mirrors of a request that will have passed the given protections. It omits those that the
// client could not have reached as back ends.
func (ix *routeIndex) selectMirrors(
	tables *ruleTables, r *http.Request, request rules.Request, d *rules.Decision, passed rules.Protections,
) (mirrors []mirror) {
	for _, b := range d.DrawMirrors(rand.Float64) {
		ix.mu.RLock()
		m := mirror{target: ix.selectBackend(ix.hostsFor(r), &rules.Decision{Backend: b}).target}
		ix.mu.RUnlock()
		if m.svc == nil {
			continue
		}
		if guard := tables.guards[b.Service]; guard != nil && !isInternalRequest(r) {
			required, ok := guard.Protections(request, b.Tag, d, false)
			if !ok || !passed.Imply(required) {
				continue
			}
			m.vouched = guard.Vouched
		}
		mirrors = append(mirrors, m)
	}
	return mirrors
}

// Mirror is a destination for the copy of a caller's request.
type Mirror struct {
	To  *Dispatcher
	Tag string
}

func (m Mirror) selected() mirror {
	return mirror{g: m.To.g, target: target{m.To.service.Load(), m.Tag}}
}

// keepForMirrors copies the request before its back end's filters change it.
func (x *exchange) keepForMirrors() {
	if len(x.mirroring.mirrors) == 0 || x.info.upgrade != "" {
		return
	}
	r := x.r.Clone(context.Background())
	r.Body, r.Trailer, r.TransferEncoding = http.NoBody, nil, nil
	delete(r.Header, "Expect")
	x.decision.EditCopy(r.Header)
	x.mirroring.request = r
}

// sendCopies starts the errands for the request's mirrors. It must precede the end of its body.
func (x *exchange) sendCopies() {
	if x.mirroring.request == nil {
		return
	}
	body, whole := x.body.contents(maxMirroredBody)
	for _, m := range x.mirroring.mirrors {
		if m.g == nil {
			m.g = x.g
		}
		if !whole || !m.svc.copies.take() {
			m.count(false)
			continue
		}
		r := x.mirroring.request.Clone(context.Background())
		for _, name := range m.vouched {
			if _, authenticated := x.vouched[name]; !authenticated {
				replaceFields(r.Header, http.Header{name: nil})
			}
		}
		rewrite := &rules.Decision{Authority: x.decision.Authority, Path: x.decision.Path}
		go func() {
			defer m.svc.copies.release()
			m.count(m.send(r, rewrite, body))
		}()
	}
}

// send runs the errand, and reports whether an instance has taken it.
func (m mirror) send(r *http.Request, rewrite *rules.Decision, body []byte) (sent bool) {
	if !m.g.inflight.TryRLock() {
		return false
	}
	defer m.g.inflight.RUnlock()
	ctx, cancel := context.WithTimeout(m.g.serving, mirrorLimit)
	defer cancel()
	r.ContentLength = int64(len(body))
	x := m.g.newErrand(forMirror, m.svc, r.WithContext(ctx), time.Now().Add(m.svc.firstByteTimeout()))
	x.decision, x.entry.Tag = rewrite, m.tag
	x.body.inline, x.body.length, x.body.whole = body, r.ContentLength, true
	x.runErrand()
	return x.entry.inst != nil
}

func (m mirror) count(sent bool) {
	result := "dropped"
	if sent {
		result = "sent"
	}
	m.g.metrics.copies.WithLabelValues(m.svc.name, result).Inc()
}

// acquireAtOnce is like acquireInstance, but gives up unless a running instance is free. Nobody learns of the demand
// then, so it starts no instance.
func (x *exchange) acquireAtOnce() bool {
	gq, _ := x.selectQueue()
	if gq == nil || !gq.grantAtOnce(&x.entry, time.Since(x.g.start)) {
		return false
	}
	x.countIn(gq)
	return true
}

func (gq *groupQueue) grantAtOnce(t *queueEntry, uptime time.Duration) bool {
	gq.mu.Lock()
	defer gq.mu.Unlock()
	if gq.q.FreeCredits() == 0 || gq.q.Waiting() > 0 || !gq.hasRunningInstanceLocked() {
		return false
	}
	if gq.executeLocked(gq.q.Submit(&t.Request, uptime), t) {
		return t.decision == dispatch.Grant
	}
	_, commands := gq.q.Cancel(&t.Request)
	gq.executeLocked(commands, nil)
	return false
}

// contents returns the body, if all of it has arrived and it is no larger than limit. No attempt may follow.
func (b *requestBody) contents(limit int64) (data []byte, ok bool) {
	if b.upload == nil {
		return b.inline, b.complete()
	}
	n, complete := b.upload.pipe.Written()
	if !complete || n > limit {
		return nil, false
	}
	reader := b.upload.pipe.Open()
	defer reader.Close()
	data, err := io.ReadAll(reader)
	return data, err == nil
}
