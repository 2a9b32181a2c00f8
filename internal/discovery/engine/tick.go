package engine

import (
	"context"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

const sweepEvery = 60 // ticks

// second is one turn of the plane.
func (t *term) second(ctx context.Context) {
	began := time.Now()
	// 1. What people declared, and what is published.
	t.readSettings(ctx)
	t.inventory.Refresh(true)
	t.mu.Lock()
	t.routes()
	// 2. What is there, and what is said of it; then the second is over.
	t.inventory.Tick()
	t.unrouted()
	t.probes.CheckProbers()
	tick := t.ingest.Seal()
	t.checkAlerts()
	t.failing(tick)
	t.sealed++
	t.sealedAt = t.p.cfg.Now()
	full := t.archiver.Evidence.Add(tick, t.named)
	// 3. The verdicts.
	transitions := t.fold(tick)
	t.probes.Tick(tick)
	t.mu.Unlock()
	if full {
		notify.Signal(t.flush)
	}
	// 4. On disk before it is published, unless the store takes too long.
	took := time.Since(began)
	t.records.Put(ctx, transitions)
	began = time.Now()
	followed := t.publisher.publish(true)
	took += time.Since(began)
	load := t.p.cfg.Acks.Load()
	load.Turn = took
	t.publisher.regulate(load)
	t.propagation()
	if followed || len(transitions) > 0 {
		t.p.changed.Notify()
	}
	if tick.Number%sweepEvery == 0 {
		t.mu.Lock()
		t.forgetServices()
		t.detection.sweep(time.Now())
		next := t.reg.Next()
		t.mu.Unlock()
		if err := t.handles.reserve(ctx, t.lead, next); err != nil {
			t.log.Warn("cannot reserve instance handles", "error", err)
		}
	}
}

func (t *term) fold(tick evidence.Tick) (out []history.Record) {
	at := t.p.cfg.Now().UTC()
	for _, x := range t.eval.Fold(tick) {
		out = append(out, t.record(x, at)...)
	}
	return out
}

// record makes the record of a transition; none where the instance is not known
// any more.
func (t *term) record(x evaluate.Transition, at time.Time) []history.Record {
	row, known := t.reg.Get(x.Instance)
	if !known {
		return nil
	}
	if x.Ready && !row.EverReady {
		row.EverReady = true
		t.reg.Put(row)
		t.records.Stage(row)
	}
	t.detection.verdict(x.Service, x.Handle, x.Change, time.Now())
	r := history.NewRecord(x, row, at)
	t.log.Info("verdict", "service", x.Service, "instance", x.Instance, "from", x.From, "to", x.To, "rule", x.Rule, "why", r.Why)
	return []history.Record{r}
}

// between is what is not left to the next second: instances that ended by the
// word of who ran them, which no evidence says more about, instances whose
// port is closed, and routes that are others.
func (t *term) between(ctx context.Context) {
	t.inventory.Refresh(false)
	t.mu.Lock()
	t.routes()
	left := append(t.takeEnded(), t.takeRefused()...)
	t.mu.Unlock()
	if len(left) > 0 {
		t.records.Put(ctx, left)
	}
	if followed := t.publisher.publish(false); followed || len(left) > 0 {
		t.p.changed.Notify()
	}
}

// takeRefused folds what was heard of instances in this second that puts them
// out by hard evidence.
func (t *term) takeRefused() (out []history.Record) {
	at := t.p.cfg.Now().UTC()
	t.ingest.SealEarly(func(r evidence.TickRow) bool {
		x, left := t.eval.Early(r)
		if left {
			out = append(out, t.record(x, at)...)
		}
		return left
	})
	return out
}

func (t *term) named(handle uint32) (evidence.Named, bool) {
	x, ok := t.reg.ByHandle(handle)
	return evidence.Named{Handle: x.Handle, ID: x.ID, Service: x.Service}, ok
}
