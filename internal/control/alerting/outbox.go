package alerting

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	// maxUnsentResolved limits the resolved alerts that wait for one receiver. Firing alerts need no
	// limit, because each corresponds to a current condition.
	maxUnsentResolved = 1000
	// maxUnsentAge is how long a resolution is retried.
	maxUnsentAge = 24 * time.Hour

	// retriesInBatches is how often a message is tried along with others. Chat and mail accept all of a batch or none.
	retriesInBatches = 3

	initialBackoff, maxBackoff = time.Second, time.Minute
	// messageInterval is the least time between messages to people. Slack allows one a second.
	messageInterval = time.Second
)

// phase is the latest state of an alert that an endpoint has accepted.
type phase string

const (
	phaseFiring   phase = "firing"
	phaseResolved phase = "resolved"
)

// episode is one period for which an alert fires at one receiver. It is stored from before the first
// notification until the resolution is delivered, so that any leader can complete it. The news of a release is an episode
// that has ended at once.
type episode struct {
	Alert    Alert     `json:"alert"`
	Receiver string    `json:"receiver"`
	EndsAt   time.Time `json:"endsAt,omitzero"` // zero while it fires
	// Sent has an entry for each endpoint of the given version of the receiver.
	Sent            []phase `json:"sent"`
	ReceiverVersion uint64  `json:"receiverVersion"`

	name    string // a ULID, so episodes sort by creation
	alertID string
	held    bool // new, and no attempt to store it has ended yet
	changes int  // counts changes that should be stored
	stored  int  // the value of changes that was last stored
	retries int
	resend  [maxURLs]bool // by endpoint: the firing state is due to be sent again
}

func (e *episode) resolved() bool { return !e.EndsAt.IsZero() }

func (e *episode) phase() phase {
	if e.resolved() {
		return phaseResolved
	}
	return phaseFiring
}

// outbox delivers one receiver's alerts. It holds their latest state instead of a queue of messages,
// and each endpoint has a goroutine that sends whatever that endpoint lacks.
type outbox struct {
	log       *slog.Logger
	changed   notify.Broadcast
	evaluated chan struct{} // capacity 1; signaled by each update
	stop      func()        // ends the senders and waits for them

	mu                    sync.Mutex
	receiver              *receiver
	episodes              []*episode // oldest first
	endpoints             []EndpointStatus
	sent, failed, dropped uint64
}

// EndpointStatus is the state of one of a receiver's URLs.
type EndpointStatus struct {
	Address                   string
	Error                     string
	FailingSince, LastSuccess time.Time
	Queued                    int
}

// start delivers to r, which replaces any earlier version of the receiver and gets all alerts again.
func (o *outbox) start(ctx context.Context, r *receiver) {
	if o.stop != nil {
		o.stop()
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.receiver, o.endpoints = r, make([]EndpointStatus, len(r.Addresses))
	o.evaluated = make(chan struct{}, 1)
	for _, e := range o.episodes {
		if e.ReceiverVersion != r.version || len(e.Sent) != len(o.endpoints) {
			e.ReceiverVersion, e.Sent = r.version, make([]phase, len(o.endpoints))
		}
		if isNews := e.Alert.Severity() == condition.Info; r.Type == typeHeartbeat || isNews && !r.wantsReleases() {
			e.Sent = slices.Repeat([]phase{phaseResolved}, len(o.endpoints)) // it was meant for an earlier version
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	var senders sync.WaitGroup
	for i, address := range r.Addresses {
		o.endpoints[i].Address = address
		if r.Type == typeHeartbeat {
			senders.Go(func() { o.runHeartbeat(ctx, r) })
		} else {
			senders.Go(func() { o.runSender(ctx, r, i) })
		}
	}
	o.stop = func() {
		cancel()
		senders.Wait()
		r.closeConnections()
	}
}

// update makes firing, which is keyed by ID, the receiver's firing alerts, and resolves all others. It
// returns the names of the episodes that are over.
func (o *outbox) update(firing map[string]Alert, now time.Time) (over []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	added, unsent := maps.Clone(firing), 0
	for _, e := range o.episodes {
		if a, ok := added[e.alertID]; ok && !e.resolved() {
			e.Alert = a
			delete(added, e.alertID)
		} else if !e.resolved() {
			e.EndsAt = now
			e.changes++
		}
	}
	delivered := func(e *episode) bool {
		return !slices.ContainsFunc(e.Sent, func(p phase) bool { return p != phaseResolved })
	}
	for _, e := range o.episodes {
		if e.resolved() && !delivered(e) {
			unsent++
		}
	}
	o.episodes = slices.DeleteFunc(o.episodes, func(e *episode) bool {
		switch {
		case !e.resolved():
			return false
		case delivered(e):
		case unsent > maxUnsentResolved || now.Sub(e.EndsAt) > maxUnsentAge:
			unsent--
			o.dropped++
		default:
			return false
		}
		over = append(over, e.name)
		return true
	})
	for _, id := range slices.Sorted(maps.Keys(added)) {
		o.addEpisode(added[id])
	}
	notify.Signal(o.evaluated)
	return over
}

func (o *outbox) addEpisode(a Alert) *episode {
	e := &episode{
		Alert: a, Receiver: o.receiver.name, ReceiverVersion: o.receiver.version, Sent: make([]phase, len(o.endpoints)),
		name: ulid.Make().String(), alertID: a.ID(), held: true, changes: 1,
	}
	o.episodes = append(o.episodes, e)
	return e
}

// announce queues the news of a release.
func (o *outbox) announce(news Alert, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.addEpisode(news).EndsAt = now
}

// pendingWrite is a write together with the function to call once it is committed.
type pendingWrite struct {
	store.Write
	committed func()
}

// unstored returns a write for each episode that differs from its stored copy.
func (o *outbox) unstored() (out []pendingWrite) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range o.episodes {
		if changes := e.changes; changes != e.stored {
			body, _ := json.Marshal(e) // strings and times always encode
			w := store.Write{Key: records.Key(KindEpisode, e.name), Unconditional: true, Body: body}
			out = append(out, pendingWrite{w, func() {
				o.mu.Lock()
				defer o.mu.Unlock()
				e.stored = changes
			}})
		}
	}
	return out
}

// release lets the senders deliver the latest update.
func (o *outbox) release() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range o.episodes {
		e.held = false
	}
	o.changed.Notify()
}

// runSender delivers to one endpoint until ctx is done.
func (o *outbox) runSender(ctx context.Context, r *receiver, endpoint int) {
	backoff := retry.Backoff{Initial: initialBackoff, Max: maxBackoff, Jitter: retry.EqualJitter}
	var resendAt time.Time
	for ctx.Err() == nil {
		changed := o.changed.Wait() // notified after every evaluation, so resends need no timer
		if r.Type == typeAlertmanager && !time.Now().Before(resendAt) {
			resendAt = time.Now().Add(resendInterval)
			o.markForResend(endpoint)
		}
		batch := o.nextBatch(endpoint)
		if len(batch) == 0 {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		err := r.send(ctx, endpoint, batch)
		if ctx.Err() != nil {
			return
		}
		o.recordResult(endpoint, batch, err)
		if limit, limited := errors.AsType[rateLimitError](err); limited {
			retry.Sleep(ctx, limit.wait)
		}
		if err != nil {
			backoff.Sleep(ctx)
			continue
		}
		backoff.Reset()
		if r.readByPeople() {
			retry.Sleep(ctx, messageInterval)
		}
	}
}

func (o *outbox) markForResend(endpoint int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range o.episodes {
		e.resend[endpoint] = !e.resolved()
	}
}

// nextBatch returns the notifications for an endpoint's next request. The episodes of one alert are
// sent in order. Otherwise those with the fewest failures go first, so that a notification that the
// receiver always rejects does not hold up the rest.
func (o *outbox) nextBatch(endpoint int) (batch []notification) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var due []*episode
	taken := map[string]bool{} // by alert ID
	for _, e := range o.episodes {
		if !e.held && !taken[e.alertID] && (e.Sent[endpoint] != e.phase() || e.resend[endpoint]) {
			due, taken[e.alertID] = append(due, e), true
		}
	}
	if len(due) == 0 {
		o.endpoints[endpoint].Error, o.endpoints[endpoint].FailingSince = "", time.Time{}
		return nil
	}
	slices.SortStableFunc(due, func(a, b *episode) int { return cmp.Compare(a.retries, b.retries) })
	if e := due[0]; o.receiver.Type == typeWebhook {
		n := notification{Alert: e.Alert, phase: phaseFiring, episode: e}
		if e.Sent[endpoint] == phaseFiring { // a webhook gets both events, even if the alert is over
			n.phase, n.endsAt = phaseResolved, e.EndsAt
		}
		return []notification{n}
	}
	size := batchSizes[o.receiver.Type]
	if o.receiver.Type != typeAlertmanager && due[0].retries >= retriesInBatches {
		size = 1
	}
	for _, e := range due[:min(len(due), size)] {
		batch = append(batch, notification{Alert: e.Alert, phase: e.phase(), endsAt: e.EndsAt, episode: e})
	}
	return batch
}

func (o *outbox) recordResult(endpoint int, batch []notification, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	s := &o.endpoints[endpoint]
	if err != nil {
		if s.FailingSince.IsZero() {
			o.log.Warn("cannot deliver alerts; will retry", "address", s.Address, "error", err)
		}
		s.Error, s.FailingSince = err.Error(), cmp.Or(s.FailingSince, time.Now())
		o.failed++
		for _, n := range batch {
			n.episode.retries++
		}
		return
	}
	s.Error, s.FailingSince, s.LastSuccess = "", time.Time{}, time.Now()
	o.sent++
	for _, n := range batch {
		e := n.episode
		if e.resend[endpoint], e.retries = false, 0; e.Sent[endpoint] != n.phase {
			e.Sent[endpoint] = n.phase
			e.changes++
		}
	}
}

// ReceiverStatus is a receiver's state.
type ReceiverStatus struct {
	Name      string
	Endpoints []EndpointStatus

	sent, failed, dropped uint64
}

func (o *outbox) status() ReceiverStatus {
	o.mu.Lock()
	defer o.mu.Unlock()
	s := ReceiverStatus{o.receiver.name, slices.Clone(o.endpoints), o.sent, o.failed, o.dropped}
	for _, e := range o.episodes {
		for i, sent := range e.Sent {
			if sent != e.phase() {
				s.Endpoints[i].Queued++
			}
		}
	}
	return s
}

// addDeliveries adds the state of each firing alert to byAlertID. One endpoint's acceptance is enough,
// because Alertmanager's replicas are equivalent, and any recipient can act.
func (o *outbox) addDeliveries(byAlertID map[string][]*pb.AlertDelivery) {
	o.mu.Lock()
	defer o.mu.Unlock()
	failing := !slices.ContainsFunc(o.endpoints, func(s EndpointStatus) bool { return s.Error == "" })
	for _, e := range o.episodes {
		d := &pb.AlertDelivery{Receiver: o.receiver.name, State: "sending"}
		switch {
		case e.resolved():
			continue
		case slices.Contains(e.Sent, phaseFiring):
			d.State = "delivered"
		case failing:
			d.State = "failing"
		}
		byAlertID[e.alertID] = append(byAlertID[e.alertID], d)
	}
}
