package instanceapi

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
)

// This file serves the worker HTTP API on a host and forwards its requests to the leader. It
// keeps results on disk while the leader is unreachable, and releases the leases of workers that exit.

// QueueDir is the subdirectory of the host's state directory that holds undelivered results.
const QueueDir = "queue-results"

const (
	callTimeout       = 10 * time.Second // in addition to a request's wait
	redeliverInterval = 100 * time.Millisecond
	maxPendingResults = 10_000 // per instance
)

// QueueInstance describes a process that may call the API.
type QueueInstance struct {
	ID       string
	Workload string
	Queue    string              // the queue of its pool, if any
	Token    func() string       // returns its assignment token
	Redact   func(string) string // hides its secrets in an error message
	// Adopted means that it ran before this host process, and may already hold leases.
	Adopted bool
}

// QueueProxy forwards the queue requests of a host's instances. It is safe for concurrent use.
type QueueProxy struct {
	ctx    context.Context
	dir    *statedir.Dir
	leader pb.QueueWorkerServiceClient

	deliveries sync.WaitGroup
	mu         sync.Mutex
	closed     bool
	workers    map[string]*worker // running instances
	outboxes   map[string]*outbox // by instance; kept until it has exited and everything is delivered
}

// worker is a running instance.
type worker struct {
	QueueInstance
	requests sync.WaitGroup
	// leasing is canceled when the instance must not obtain more tasks.
	leasing     context.Context
	stopLeasing context.CancelFunc
	outbox      *outbox // nil until it may hold a lease; guarded by Proxy.mu
}

// outbox holds the messages about one instance that the leader has yet to receive.
type outbox struct {
	mu         sync.Mutex
	record     record
	stored     bool // the record has a file
	delivering bool
}

// record is the stored form of an outbox. The results are delivered first.
type record struct {
	Instance string   `json:"instance"`
	Token    string   `json:"token"`
	Queue    string   `json:"queue"`
	Results  []result `json:"results,omitempty"`
	Exit     *exit    `json:"exit,omitempty"`
}

type result struct {
	Lease  string `json:"lease"`
	Failed bool   `json:"failed,omitempty"`
	Error  string `json:"error,omitempty"`
}

type exit struct {
	Planned bool   `json:"planned,omitempty"`
	Message string `json:"message,omitempty"`
}

// Check returns an error if the record does not match its file name.
func (r record) Check(fileName string) error {
	if r.Instance != fileName {
		return fmt.Errorf("record belongs to another instance, %q", r.Instance)
	}
	return nil
}

func (r record) file() string { return filepath.Join(QueueDir, r.Instance+".json") }

// OpenQueueProxy loads the undelivered results and delivers them until ctx is done. Calls to leader
// must fail with [errcode.Unavailable] while the host is disconnected.
func OpenQueueProxy(ctx context.Context, dir *statedir.Dir, leader pb.QueueWorkerServiceClient) (*QueueProxy, error) {
	records, _, err := statedir.ReadAll[record](dir, QueueDir) // the leases in a corrupt record expire
	if err != nil {
		return nil, err
	}
	p := &QueueProxy{ctx: ctx, dir: dir, leader: leader, workers: map[string]*worker{}, outboxes: map[string]*outbox{}}
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, r := range records {
		o := &outbox{record: r, stored: true, delivering: true}
		p.outboxes[id] = o
		p.deliveries.Go(func() { p.deliver(o) })
	}
	return p, nil
}

// Wait returns once everything undelivered is on disk. The context given to Open must be done.
func (p *QueueProxy) Wait() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.deliveries.Wait()
}

// Delivered reports whether the leader has received everything about the instances that have exited.
func (p *QueueProxy) Delivered() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id := range p.outboxes {
		if p.workers[id] == nil {
			return false
		}
	}
	return true
}

// Add lets an instance call the API. It must precede the start of its process.
func (p *QueueProxy) Add(inst QueueInstance) {
	w := &worker{QueueInstance: inst}
	w.leasing, w.stopLeasing = context.WithCancel(p.ctx)
	p.mu.Lock()
	p.workers[inst.ID] = w
	p.mu.Unlock()
	if inst.Adopted && inst.Queue != "" {
		p.outboxOf(w)
	}
}

// Drain ends an instance's long polls and gives it no more tasks. It can still settle its leases.
func (p *QueueProxy) Drain(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.workers[id]; w != nil {
		w.stopLeasing()
	}
}

// Exited releases an instance's leases in the background. After a planned stop their attempts are
// refunded; otherwise they fail with message. Only the first call for an instance has an effect.
func (p *QueueProxy) Exited(id string, planned bool, message string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.workers[id]
	if w == nil || p.closed {
		return
	}
	delete(p.workers, id)
	w.stopLeasing()
	p.deliveries.Go(func() {
		w.requests.Wait() // a lease or result that is in flight must precede the release
		p.mu.Lock()
		o := w.outbox
		p.mu.Unlock()
		if o == nil {
			return
		}
		o.mu.Lock()
		defer o.mu.Unlock()
		o.record.Token = w.Token()
		if o.record.Exit == nil {
			o.record.Exit = &exit{Planned: planned, Message: truncate(message)}
		}
		if err := p.saveLocked(o, o.record); err != nil {
			p.dir.Log.Warn("cannot record a worker's exit", "instance", id, "error", err)
		}
		p.startLocked(o)
	})
}

// begin returns a running instance, or nil. The caller must call requests.Done.
func (p *QueueProxy) begin(id string) *worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.workers[id]
	if w != nil {
		w.requests.Add(1)
	}
	return w
}

func (p *QueueProxy) outboxOf(w *worker) *outbox {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w.outbox == nil {
		if p.outboxes[w.ID] == nil {
			p.outboxes[w.ID] = &outbox{record: record{Instance: w.ID, Queue: w.Queue}}
		}
		w.outbox = p.outboxes[w.ID]
	}
	return w.outbox
}

// hold stores results on disk and delivers them in the background. The first result of a lease counts.
func (p *QueueProxy) hold(w *worker, results []result) error {
	o := p.outboxOf(w)
	o.mu.Lock()
	defer o.mu.Unlock()
	r := o.record
	r.Token, r.Results = w.Token(), slices.Concat(r.Results, results)
	if len(r.Results) > maxPendingResults {
		return fmt.Errorf("%d results are already waiting", len(o.record.Results))
	}
	if err := p.saveLocked(o, r); err != nil {
		return err
	}
	p.startLocked(o)
	return nil
}

func (p *QueueProxy) saveLocked(o *outbox, r record) error {
	err := p.dir.Write(r.file(), r)
	if err == nil {
		o.record, o.stored = r, true
	}
	return err
}

// startLocked starts delivering o unless that is in progress. The caller must hold o.mu.
func (p *QueueProxy) startLocked(o *outbox) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !o.delivering && !p.closed {
		o.delivering = true
		p.deliveries.Go(func() { p.deliver(o) })
	}
}

// deliver sends the contents of o to the leader until it is empty or the host stops. Delivery can be
// repeated after a crash, because a lease is settled only once.
func (p *QueueProxy) deliver(o *outbox) {
	for released := false; p.ctx.Err() == nil; {
		o.mu.Lock()
		r := o.record
		if len(r.Results) == 0 && (r.Exit == nil || released) {
			p.finishLocked(o)
			o.mu.Unlock()
			return
		}
		o.mu.Unlock()
		batch := r.Results[:min(len(r.Results), tasklimit.BatchTasks)]
		err := p.send(r, batch)
		if mayRetry(err) {
			retry.Sleep(p.ctx, redeliverInterval)
			continue
		} else if err != nil {
			p.dir.Log.Warn("the control plane rejected a worker's delayed results", "instance", r.Instance, "queue", r.Queue, "error", err)
		}
		released = len(batch) == 0
		o.mu.Lock()
		o.record.Results = o.record.Results[len(batch):]
		o.mu.Unlock()
	}
}

// finishLocked deletes the file of an outbox whose contents have been delivered.
func (p *QueueProxy) finishLocked(o *outbox) {
	if o.stored {
		if err := p.dir.Remove(o.record.file()); err != nil {
			p.dir.Log.Warn("cannot remove delivered results", "instance", o.record.Instance, "error", err)
		}
	}
	o.stored, o.delivering = false, false
	if o.record.Exit != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.outboxes, o.record.Instance)
	}
}

// send delivers a batch of r's results, or else its exit.
func (p *QueueProxy) send(r record, batch []result) error {
	ctx, cancel := context.WithTimeout(p.ctx, callTimeout)
	defer cancel()
	caller := &pb.QueueCaller{Instance: r.Instance, AssignmentToken: r.Token, Queue: r.Queue}
	if len(batch) == 0 {
		_, err := p.leader.ReleaseLeases(ctx, &pb.ReleaseLeasesRequest{Caller: caller, Refund: r.Exit.Planned, Error: r.Exit.Message})
		return errcode.FromGRPC(err)
	}
	resp, err := p.leader.SettleAndLease(ctx, &pb.SettleAndLeaseRequest{Caller: caller, Settlements: settlements(batch)})
	if n := len(resp.GetRejected()); n > 0 {
		p.dir.Log.Info("some delayed results had already been received, or their leases had expired", "instance", r.Instance, "results", n)
	}
	return errcode.FromGRPC(err)
}

// mayRetry reports whether err is anything but a definite answer from the leader.
func mayRetry(err error) bool {
	return errors.Is(err, errcode.Unavailable) || errors.Is(err, errcode.Unknown) || errors.Is(err, errcode.Timeout) || errors.Is(err, errcode.Internal)
}

func settlements(results []result) []*pb.LeaseSettlement {
	out := make([]*pb.LeaseSettlement, len(results))
	for i, r := range results {
		out[i] = &pb.LeaseSettlement{Action: pb.LeaseSettlement_ACTION_COMPLETE, Lease: r.Lease, Error: r.Error}
		if r.Failed {
			out[i].Action = pb.LeaseSettlement_ACTION_FAIL
		}
	}
	return out
}

func truncate(message string) string {
	message = strings.TrimSpace(message)
	return strings.ToValidUTF8(strings.Clone(message[:min(len(message), tasklimit.ErrorBytes)]), "")
}
