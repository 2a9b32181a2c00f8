package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
)

const (
	renewInterval = 10 * time.Second // a third of a lease
	retryInterval = 4 * time.Second  // at most, while the control plane is unreachable
	pollInterval  = 500 * time.Millisecond
	stateFileName = "registrations.json"
)

// RegistrarConfig configures a Registrar. Dir, Registry and Log are required.
type RegistrarConfig struct {
	Dir      string // holds the registrations across restarts
	File     string // lists programs
	Registry Registry
	Zone     string
	// Advertise is the address of the programs that have none. The default is Registry.LocalAddress.
	Advertise netip.Addr
	Metrics   *prometheus.Registry
	Log       *slog.Logger
}

// program is what the control plane learns about a local program.
type program struct {
	ID, Service, Revision, Protocol string
	Address                         netip.Addr // zero for the machine's default
	Port                            uint16
	Tags                            []string
	Labels                          map[string]string
	Ports                           map[string]int32
	Workload                        string // the one that registered it; empty for the file
	FollowReadiness                 bool   // it has a check in Consul's form, whose result no guard may overrule
}

// lease identifies the lease of a program whose address is set, in the form that Deregister accepts.
func (p program) lease() string {
	return p.Service + "/" + netip.AddrPortFrom(p.Address, p.Port).String()
}

func (p program) request() *pb.RegisterRequest {
	return &pb.RegisterRequest{
		Service: p.Service, Address: netip.AddrPortFrom(p.Address, p.Port).String(), Revision: p.Revision, Protocol: p.Protocol,
		Name: p.ID, Tags: p.Tags, Labels: p.Labels, Ports: p.Ports, FollowReadiness: p.FollowReadiness,
	}
}

// claim is a program with its address and its health.
type claim struct {
	Program program
	Unready bool
}

// registration is a program that should be registered. A change of the program replaces the registration.
// Registrar.mu guards the rest.
type registration struct {
	program
	Checks []*check
	// Accepted is the latest claim that the control plane accepted. It is renewed while a change is refused.
	Accepted *claim

	instance string
	err      error // the result of the latest attempt
	due      time.Time
}

// samePlace reports whether two registrations may concern the same lease.
func (e *registration) samePlace(x *registration) bool {
	return e.Service == x.Service && e.Port == x.Port && (e.Address == x.Address || !e.Address.IsValid() || !x.Address.IsValid())
}

func (e *registration) collides(x *registration) bool { return e.ID == x.ID || e.samePlace(x) }

// claim returns what to tell the control plane. A probe without a result counts as failing.
func (e *registration) claim(defaultAddress netip.Addr) claim {
	out := claim{Program: e.program}
	out.Program.Address = cmp.Or(e.Address, defaultAddress)
	for _, c := range e.Checks {
		out.Unready = out.Unready || c.Type != checkMaintenance && cmp.Or(c.Status, critical) == critical
	}
	return out
}

// inMaintenance reports whether the program has asked for no traffic. It then has no lease, because the
// fraction guard could overrule a report of bad health.
func (e *registration) inMaintenance() bool {
	return slices.ContainsFunc(e.Checks, func(c *check) bool { return c.Type == checkMaintenance })
}

// inherit takes over the lease of an earlier registration and, if the program is the same, its health.
func (e *registration) inherit(old *registration) {
	if e.Accepted == nil || e.samePlace(old) {
		e.Accepted, e.instance = old.Accepted, old.instance
	}
	for _, c := range e.Checks {
		i := slices.IndexFunc(old.Checks, func(x *check) bool { return x.ID == c.ID && x.Type == c.Type })
		switch {
		case !e.samePlace(old):
		case i >= 0:
			c.Status, c.output = old.Checks[i].Status, old.Checks[i].output
		case c.isProbe() && !old.claim(netip.Addr{}).Unready:
			c.Status = cmp.Or(c.Status, passing)
		}
	}
}

// registrarState is what a Registrar keeps on disk.
type registrarState struct {
	Address       netip.Addr      // the machine's default
	Registrations []*registration // the slice is replaced, never modified
	// Leases has the leases that may exist. Those that no registration needs are ended.
	Leases map[string]bool
}

// Registrar registers the programs of the agent's machine, from a file and through Consul's API. It checks
// their health and renews their leases. Stopping it deregisters nothing. See docs/adr/0096.
type Registrar struct {
	cfg       RegistrarConfig
	dialCheck netprobe.Dial
	wake      chan struct{} // capacity 1; starts a round of calls
	added     chan struct{} // capacity 1; starts the checks of new registrations

	// The contents of the file when it was last read, and when it was last applied. Only Run uses them.
	fileRead, fileApplied []byte
	fileChanged           bool // since the current round started
	// When to read the file, to look up the default address, and to end leases.
	fileDue, addressDue, endDue time.Time

	mu sync.Mutex
	registrarState
	unsaved           bool
	fileErr, saveErr  error
	started, finished int // count the rounds
	roundFinished     notify.Broadcast
}

// NewRegistrar returns a Registrar with the registrations of an earlier run, and those of the file.
func NewRegistrar(ctx context.Context, cfg RegistrarConfig) (*Registrar, error) {
	r := &Registrar{cfg: cfg, dialCheck: localDialer.DialContext, wake: make(chan struct{}, 1), added: make(chan struct{}, 1)}
	text, err := os.ReadFile(filepath.Join(cfg.Dir, stateFileName))
	if err == nil {
		err = json.Unmarshal(text, &r.registrarState)
	}
	if fsutil.IgnoreNotExist(err) != nil { // the agent must still serve its views
		cfg.Log.Error("cannot read the saved registrations; programs that used the Consul API must register again", "error", err)
		r.registrarState = registrarState{}
	}
	if r.Address = cmp.Or(cfg.Advertise, r.Address); r.Leases == nil {
		r.Leases = map[string]bool{}
	}
	for _, e := range r.Registrations {
		for _, c := range e.Checks {
			c.start()
		}
	}
	if text, err = []byte("services: []"), nil; cfg.File != "" {
		text, err = userfile.Read(cfg.File, userfile.MaxSettingsBytes)
	}
	if r.applyFile(ctx, text, err); r.fileErr != nil {
		return nil, r.fileErr
	}
	r.registerMetrics()
	return r, nil
}

// applyFile replaces the file's registrations, unless it is invalid.
func (r *Registrar) applyFile(ctx context.Context, text []byte, err error) {
	var listed []*registration
	if err == nil {
		listed, err = parseFile(ctx, r.cfg.File, text)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.fileErr, r.fileApplied = nil, text; err != nil {
		r.fileErr = errcode.New(errcode.Invalid, "see docs/reference/registration.md", "cannot use --register: %w", err)
		return
	}
	r.fileChanged = true
	for _, e := range r.replace(listed, func(e *registration) bool { return e.Workload == "" }) {
		if e.Workload != "" {
			r.cfg.Log.Warn("the file has replaced a workload's registration", "service", e.Service, "id", e.ID, "workload", e.Workload)
		}
	}
}

// followFile applies a change of the file once two reads agree, so that it does not see a partial write.
func (r *Registrar) followFile(ctx context.Context) {
	text, err := userfile.Read(r.cfg.File, userfile.MaxSettingsBytes)
	stable := bytes.Equal(text, r.fileRead)
	if r.fileRead = text; !stable || bytes.Equal(text, r.fileApplied) {
		return
	}
	if r.applyFile(ctx, text, err); r.fileErr != nil {
		r.cfg.Log.Error("ignoring a change of the file; its earlier registrations remain", "error", r.fileErr)
	}
}

// replace adds registrations, and removes and returns those that collide with them or that drop selects.
func (r *Registrar) replace(added []*registration, drop func(*registration) bool) (removed []*registration) {
	var kept []*registration
	for _, old := range r.Registrations {
		gone := drop(old)
		for _, e := range added {
			if e.collides(old) {
				gone = true
				e.inherit(old)
			}
		}
		if gone {
			removed = append(removed, old)
		} else {
			kept = append(kept, old)
		}
	}
	for _, e := range added {
		for _, c := range e.Checks {
			c.start()
		}
	}
	r.Registrations, r.unsaved = append(kept, added...), r.unsaved || len(added)+len(removed) > 0
	notify.Signal(r.wake)
	notify.Signal(r.added)
	return removed
}

func (r *Registrar) renewNow(e *registration) {
	e.due = time.Time{}
	notify.Signal(r.wake)
}

// save writes the state to disk, if it has changed.
func (r *Registrar) save() error {
	if !r.unsaved {
		return nil
	}
	text, err := json.Marshal(r.registrarState)
	if err = cmp.Or(err, fsutil.RewriteFile(filepath.Join(r.cfg.Dir, stateFileName), text)); err != nil {
		if err = errcode.New(errcode.Unavailable, "check the agent's data directory", "cannot save the registrations: %w", err); r.saveErr == nil {
			r.cfg.Log.Error("changes of the registrations will not survive a restart", "error", err)
		}
	}
	r.saveErr, r.unsaved = err, err != nil
	return err
}

// Run follows the file, runs the checks and keeps the control plane informed, until ctx is done.
func (r *Registrar) Run(ctx context.Context) error {
	defer r.cfg.Registry.Close()
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() {
		for ok := true; ok; ok = r.pause(ctx, r.added) {
			if r.cfg.File != "" && !time.Now().Before(r.fileDue) {
				r.fileDue = time.Now().Add(pollInterval)
				r.followFile(ctx)
			}
			r.advanceChecks(ctx, &tasks)
		}
	})
	for ok := true; ok; ok = r.pause(ctx, r.wake) {
		r.round(ctx)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	_ = r.save() // it logs a failure
	return nil
}

// pause waits for a signal or, unless there is nothing to look after, for the next poll.
func (r *Registrar) pause(ctx context.Context, signal <-chan struct{}) bool {
	var poll <-chan time.Time
	r.mu.Lock()
	if r.cfg.File != "" || len(r.Registrations)+len(r.Leases) > 0 {
		poll = time.After(pollInterval)
	}
	r.mu.Unlock()
	select {
	case <-ctx.Done():
	case <-signal:
	case <-poll:
	}
	return ctx.Err() == nil
}

// round makes the calls that are due. They are sequential, so that none overtakes another. It releases r.mu
// during each.
func (r *Registrar) round(ctx context.Context) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.started, r.fileChanged = r.started+1, false
	if !r.cfg.Advertise.IsValid() && len(r.Registrations) > 0 && !time.Now().Before(r.addressDue) {
		address := r.Address
		r.unlocked(func() { address = r.cfg.Registry.LocalAddress(ctx, address) })
		r.Address, r.unsaved, r.addressDue = address, r.unsaved || address != r.Address, time.Now().Add(renewInterval)
		notify.Signal(r.added)
	}
	unreachable := map[netip.Addr]error{} // by source address; a round waits for each only once
	for _, e := range r.Registrations {
		// A program in the file may be in rotation already, so the absence of a result must not be reported.
		awaitsCheck := e.Workload == "" && r.Address.IsValid() && slices.ContainsFunc(e.Checks, func(c *check) bool { return c.Status == "" })
		if e.inMaintenance() {
			e.Accepted, e.instance, e.err = nil, "", nil
		} else if !awaitsCheck && !time.Now().Before(e.due) && slices.Contains(r.Registrations, e) && ctx.Err() == nil {
			r.renew(ctx, e, unreachable)
		}
	}
	r.endLeases(ctx)
	_ = r.save() // it logs a failure
	r.finished = r.started
	r.roundFinished.Notify()
}

func (r *Registrar) unlocked(f func()) {
	r.mu.Unlock()
	defer r.mu.Lock()
	f()
}

// renew registers a program, which also renews its lease and reports its health.
func (r *Registrar) renew(ctx context.Context, e *registration, unreachable map[netip.Addr]error) {
	due := time.Now().Add(renewInterval)
	e.due = due // a change during the call resets it
	wanted := e.claim(r.Address)
	err := r.send(ctx, e, wanted, unreachable)
	if old := e.Accepted; isRefusal(err) && old != nil {
		if old.Program.lease() == wanted.Program.lease() {
			old = &claim{old.Program, wanted.Unready}
		}
		if reflect.DeepEqual(*old, wanted) || isRefusal(r.send(ctx, e, *old, unreachable)) {
			e.Accepted, e.instance, r.unsaved = nil, "", true
		}
	}
	switch {
	case ctx.Err() != nil:
		return
	case err != nil && !isRefusal(err) && e.due.Equal(due):
		e.due = time.Now().Add(retry.EqualJitter(retryInterval))
	}
	if err != nil && (e.err == nil || isRefusal(err) && e.err.Error() != err.Error()) {
		r.cfg.Log.Warn("cannot register a program; retrying", "service", e.Service, "id", e.ID, "error", err, "hint", errcode.HintOf(err))
	}
	e.err = err
}

// send makes one Register call for e.
func (r *Registrar) send(ctx context.Context, e *registration, c claim, unreachable map[netip.Addr]error) error {
	p := c.Program
	if !p.Address.IsValid() {
		return errcode.New(errcode.Unavailable, "check --control, or set --advertise",
			"cannot find this machine's address: there is no route to the control plane")
	} else if err := unreachable[p.Address]; err != nil {
		return err
	}
	if !r.Leases[p.lease()] { // recorded first, because the response may be lost
		r.Leases[p.lease()], r.unsaved = true, true
		_ = r.save() // it logs a failure; a full disk must not keep a program from being registered
	}
	req := p.request()
	req.Zone, req.SelfReport = r.cfg.Zone, &pb.SelfReport{Unready: c.Unready, Dependencies: e.failingCheck()}
	if p.Workload == AnonymousWorkload {
		req.AnonymousFrom = describeMachine(p.Address)
	}
	var resp *pb.RegisterResponse
	var err error
	r.unlocked(func() {
		err = r.cfg.Registry.Call(ctx, p.Address, func(ctx context.Context, client pb.RegistryServiceClient) (err error) {
			resp, err = client.Register(ctx, req)
			return err
		})
	})
	if err != nil {
		if !isRefusal(err) {
			unreachable[p.Address] = err
		}
		return err
	}
	if resp.GetInstance() != e.instance || e.err != nil && !isRefusal(e.err) {
		r.cfg.Log.Info("registered a program", "service", p.Service, "id", p.ID, "address", req.GetAddress(), "instance", resp.GetInstance())
	}
	r.unsaved = r.unsaved || !reflect.DeepEqual(e.Accepted, &c)
	e.Accepted, e.instance = &c, resp.GetInstance()
	return nil
}

// describeMachine lists some of this machine's addresses, starting with first.
func describeMachine(first netip.Addr) []string {
	const limit = 32
	out := []string{first.String()}
	for _, ip := range slices.SortedFunc(slices.Values(machineAddresses()), netip.Addr.Compare) {
		if !ip.IsLoopback() && ip != first && len(out) < limit {
			out = append(out, ip.String())
		}
	}
	return out
}

// endLeases deregisters the leases that no registration needs.
func (r *Registrar) endLeases(ctx context.Context) {
	for _, lease := range r.unneededLeases() {
		// After a change of the file, the next round first registers the programs that replace these.
		if r.fileChanged || time.Now().Before(r.endDue) || !slices.Contains(r.unneededLeases(), lease) {
			continue
		}
		var err error
		r.unlocked(func() {
			err = r.cfg.Registry.Call(ctx, netip.Addr{}, func(ctx context.Context, client pb.RegistryServiceClient) error {
				_, err := client.Deregister(ctx, &pb.DeregisterRequest{Instance: lease})
				return err
			})
		})
		if err != nil && !errors.Is(err, errcode.NotFound) {
			r.endDue = time.Now().Add(retry.EqualJitter(retryInterval))
			return
		}
		delete(r.Leases, lease)
		if r.unsaved = true; err == nil {
			r.cfg.Log.Info("deregistered a program", "lease", lease)
		}
	}
}

func (r *Registrar) unneededLeases() []string {
	unneeded := maps.Clone(r.Leases)
	for _, e := range r.Registrations {
		if e.inMaintenance() {
			continue
		}
		if delete(unneeded, e.claim(r.Address).Program.lease()); e.Accepted != nil {
			delete(unneeded, e.Accepted.Program.lease())
		}
	}
	return slices.Sorted(maps.Keys(unneeded))
}

// awaitRound waits until the control plane has answered the changes so far, unless that takes too long.
func (r *Registrar) awaitRound(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout+time.Second)
	defer cancel()
	notify.Signal(r.wake)
	for round := r.started + 1; r.finished < round && ctx.Err() == nil; {
		finished := r.roundFinished.Wait()
		r.unlocked(func() {
			select {
			case <-finished:
			case <-ctx.Done():
			}
		})
	}
}

// describe returns a sentence about an error, with its hint.
func describe(err error) string {
	return strings.TrimSuffix(fmt.Sprint(err, "; ", errcode.HintOf(err)), "; ")
}
