package orchestrator

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// setupRetryInterval is the delay after a provider cannot be created, for example without its key.
const setupRetryInterval = 5 * time.Second

// watcher is the state of one source. The term's lock guards it.
type watcher struct {
	name    string
	typ     string // see TypeOf
	record  table.Row[sourceRecord]
	deleted bool
	stop    context.CancelFunc // stops the provider
	relist  chan struct{}

	selections Selections
	selector   Selector // the current provider, if it is one
	location   string   // of the latest provider, if it is Located

	scopes      map[string]*scope // by service
	listed      bool              // the current provider has delivered a complete listing
	synced      bool              // a provider has delivered a complete listing during this term
	serial      uint64            // number of complete listings
	started     time.Time         // when the current provider started
	lastContact time.Time
	maxLag      time.Duration
	problems    map[string]Problem // by subject; the empty subject means that the source is failing
}

func (w *watcher) scope(service string) *scope {
	if w.scopes[service] == nil {
		w.scopes[service] = &scope{
			service: service, listing: source.Listing{Scope: w.name + "/" + service},
			selfReports: map[string]selfReport{}, withdrawn: map[string]time.Time{}, exited: map[string]time.Time{},
		}
	}
	return w.scopes[service]
}

func (w *watcher) requestRelist() { notify.Signal(w.relist) }

// lag returns the age of the source's data, or how long its first listing has taken.
func (w *watcher) lag() time.Duration { return time.Since(cmp.Or(w.lastContact, w.started)) }

// isCurrent reports whether the current provider's reports are up to date.
func (w *watcher) isCurrent() bool {
	_, failing := w.problems[""]
	return w.synced && !failing && !w.lastContact.Before(w.started) && w.lag() <= w.maxLag
}

// configure starts, restarts or stops the provider if the stored record has changed. A zero record
// deletes the source. A restarted source keeps its instances until the new provider has listed them.
func (w *watcher) configure(t *term, record table.Row[sourceRecord]) {
	deleted := record.Version == 0
	if record.Version == w.record.Version && deleted == w.deleted {
		return
	}
	if w.stop != nil {
		w.stop()
	}
	w.record, w.deleted, w.started, w.problems = record, deleted, time.Now(), map[string]Problem{}
	w.selector, w.listed = nil, false
	if deleted {
		w.synced = false
		for _, sc := range w.scopes {
			sc.set(Service{}, false)
		}
		return
	}
	spec := record.Value.Spec // nil if the record is corrupt, which the reporter reports
	w.typ = TypeOf(spec)
	r := &reporter{term: t, watcher: w, log: t.cfg.Log.With("source", w.name)}
	r.ctx, w.stop = context.WithCancel(t.ctx)
	t.running.Go(func() { r.run(record) })
}

// reporter implements Reporter for one run of a provider. It ignores reports after that run has ended.
type reporter struct {
	ctx     context.Context
	term    *term
	watcher *watcher
	log     *slog.Logger
}

func (r *reporter) run(record table.Row[sourceRecord]) {
	for {
		var p Provider
		spec, err := record.Value.Open(r.term.cfg.Keyring, record.Name)
		if err == nil {
			p, err = r.term.cfg.NewProvider(spec, r.log)
		}
		if err == nil {
			r.attach(p)
			p.Run(r.ctx, r)
			return
		}
		r.Fail(describeSetupError(err))
		if !retry.Sleep(r.ctx, setupRetryInterval) {
			return
		}
	}
}

// attach makes p the source's current provider, and gives it the selections.
func (r *reporter) attach(p Provider) {
	r.term.selectMu.Lock()
	defer r.term.selectMu.Unlock()
	selector, _ := p.(Selector)
	var selections Selections
	r.locked(func(w *watcher) {
		if located, ok := p.(Located); ok {
			w.location = located.Location()
		}
		w.maxLag, w.selector, selections = p.MaxLag(), selector, w.selections
	})
	if selector != nil {
		selector.Select(selections)
	}
}

// describeSetupError classifies the failure to create a provider.
func describeSetupError(err error) *remote.Error {
	reason, remedy := remote.Describe(err)
	if reason == remote.Unreachable { // nothing was contacted
		reason, remedy = remote.Misconfigured, errcode.HintOf(err)
	}
	return &remote.Error{Reason: reason, Remedy: remedy, Err: err}
}

func (r *reporter) locked(f func(*watcher)) {
	r.term.mu.Lock()
	defer r.term.mu.Unlock()
	if r.ctx.Err() == nil {
		f(r.watcher)
	}
}

func (r *reporter) Replace(services map[string]Service) {
	r.locked(func(w *watcher) {
		w.listed, w.synced, w.lastContact = true, true, time.Now()
		w.serial++
		r.setProblem("", nil)
		for name, sc := range w.scopes {
			if _, ok := services[name]; !ok {
				sc.set(Service{}, false)
			}
		}
		for name, service := range services {
			if r.isValidName(name) {
				w.scope(name).set(service, true)
			}
		}
		for _, sc := range w.scopes {
			r.term.publish(w, sc)
		}
	})
}

// isValidName guards against providers that do not validate names, and report problems, themselves.
func (r *reporter) isValidName(name string) bool {
	err := naming.CheckServiceName(name)
	if err != nil {
		r.log.Warn("ignoring a service", "error", err)
	}
	return err == nil
}

func (r *reporter) Update(name string, service Service) { r.update(name, service, true) }
func (r *reporter) Delete(name string)                  { r.update(name, Service{}, false) }

func (r *reporter) update(name string, service Service, declared bool) {
	r.locked(func(w *watcher) {
		if w.listed && r.isValidName(name) {
			if changesRollout(w.scope(name).report, service) {
				notify.Signal(r.term.rolloutChanged)
			}
			w.scope(name).set(service, declared)
			r.term.publish(w, w.scope(name))
		}
	})
}

func (r *reporter) Heartbeat() {
	r.locked(func(w *watcher) {
		if w.listed {
			w.lastContact = time.Now()
			r.setProblem("", nil)
		}
	})
}

func (r *reporter) Fail(err error) { r.SetProblem("", err) }

func (r *reporter) SetProblem(subject string, err error) {
	r.locked(func(*watcher) { r.setProblem(subject, err) })
}

func (r *reporter) setProblem(subject string, err error) {
	old, existed := r.watcher.problems[subject]
	if err == nil {
		if delete(r.watcher.problems, subject); existed {
			r.log.Info("source problem resolved", "subject", subject, "reason", old.Reason)
		}
		return
	}
	p := Problem{Subject: subject, Message: err.Error(), Since: cmp.Or(old.Since, time.Now())}
	if p.Reason, p.Remedy = remote.Describe(err); p.Reason != old.Reason {
		r.log.Warn("source problem", "subject", subject, "reason", p.Reason, "error", err, "hint", p.Remedy)
	}
	r.watcher.problems[subject] = p
}

func (r *reporter) Registered() map[string][]Instance { return r.term.registered(r.watcher.name) }

// registered returns a source's registered instances, by service.
func (t *term) registered(name string) map[string][]Instance {
	byService := map[string][]Instance{}
	for _, x := range t.sink.Instances() {
		if SourceOf(x) == name {
			byService[x.Service] = append(byService[x.Service], Instance{
				Name: x.Name, Address: x.Address, Group: x.Group, Ports: x.Metadata, Zone: x.Zone, Protocol: x.Protocol,
				FollowReadiness: x.FollowReadiness, Ephemeral: x.Ephemeral,
			})
		}
	}
	return byService
}

func (r *reporter) RelistRequested() <-chan struct{} { return r.watcher.relist }

func (r *reporter) AwaitWithdrawal(ctx context.Context, workload string) error {
	byService := map[string][]string{}
	r.locked(func(w *watcher) {
		for name, sc := range w.scopes {
			for _, i := range sc.instancesOf(workload) {
				if sc.allowed {
					byService[name] = append(byService[name], sc.id(i))
				}
			}
		}
	})
	return cmp.Or(r.term.awaitWithdrawals(ctx, byService), r.ctx.Err())
}
