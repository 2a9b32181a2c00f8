package peerdiff

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/model/federation"
	"github.com/fairlead-platform/fairlead/internal/model/policy"
	"github.com/fairlead-platform/fairlead/internal/platform/audit"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/kind"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Kind holds an operator's choices to keep a difference, by peer.
var Kind = kind.New[choices]("peer-choices")

// choices maps the ID of a difference to the user who kept the local value.
type choices map[string]string

// Action is the change to this region that adopts the peer's side of a difference.
type Action string

const (
	Export             Action = "export"
	RemoveFromFailover Action = "remove-from-failover"
	SetPolicy          Action = "set-policy"
	Evacuate           Action = "evacuate"
	Restore            Action = "restore"
)

// Action returns the change that adopts the peer's side.
func (d Difference) Action() Action {
	switch {
	case d.Kind == "export":
		return Export
	case d.Kind == "import":
		return RemoveFromFailover
	case d.Kind == "policy":
		return SetPolicy
	case d.Peer == evacuated:
		return Evacuate
	}
	return Restore
}

// Editor changes the local region, with the same checks as the corresponding commands.
type Editor interface {
	// Export adds a region to a service's export.
	Export(ctx context.Context, service, region string) error
	// EditPolicy stores a service's policy as edit leaves it.
	EditPolicy(ctx context.Context, service string, edit func(*policy.Policy) error) error
	Evacuate(ctx context.Context, region, reason string) error
	// Restore begins a region's shift-back.
	Restore(ctx context.Context, region string) error
}

// Reconciler compares the local region with its peers, on the leader. It is safe for concurrent use.
type Reconciler struct {
	Region string
	Store  store.Store
	State  *federation.Holder

	mu sync.Mutex // serializes choices
}

// Status is a difference, and who chose to keep its local value, if anyone has.
type Status struct {
	Difference
	KeptBy string
}

// Declarations returns what this region shares with a peer.
func (r *Reconciler) Declarations(ctx context.Context, peer string) (Declarations, error) {
	docs, _, err := r.Store.List(ctx, store.Query{Kind: policy.Kind.Name})
	if err != nil {
		return nil, err
	}
	policies := make(map[string]policy.Policy, len(docs))
	for _, doc := range docs {
		if p := policy.DefaultPolicy(); json.Unmarshal(doc.Body, &p) == nil { // discovery reports corrupt policies
			policies[doc.Key.Name] = p
		}
	}
	state, _ := r.State.Get()
	return Declare(r.Region, peer, state, policies), nil
}

// Diff returns the differences from a peer's last declarations, and whether those are current.
func (r *Reconciler) Diff(ctx context.Context, peer string) (out []Status, connected bool, _ error) {
	state, _ := r.State.Get()
	p, found := state.Peers[peer]
	if !found {
		return nil, false, errcode.New(errcode.NotFound, "to list peers, run: fairlead peer list", "region %q is not a peer", peer)
	}
	if p.Declarations == nil {
		return nil, false, errcode.New(errcode.Conflict, "check the connection with: fairlead peer list", "no declarations have been received from region %s", peer)
	}
	local, err := r.Declarations(ctx, peer)
	if err != nil {
		return nil, false, err
	}
	kept, _, _, err := records.Get(ctx, r.Store, Kind, peer)
	for _, d := range Compare(r.Region, peer, local, p.Declarations) {
		out = append(out, Status{d, kept[d.ID()]})
	}
	return out, p.Connected, err
}

// Choice is an operator's decision on one difference.
type Choice struct {
	Peer, ID      string
	KeepLocal     bool
	Actor, Reason string
}

// Reconcile applies a choice to the local region, and adds both values to the call's audit record.
func (r *Reconciler) Reconcile(ctx context.Context, c Choice, editor Editor) (Status, error) {
	if strings.TrimSpace(c.Reason) == "" {
		return Status{}, errcode.New(errcode.Invalid, "add --reason; it is recorded in the audit log", "a choice needs a reason")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	all, connected, err := r.Diff(ctx, c.Peer)
	i := slices.IndexFunc(all, func(s Status) bool { return s.ID() == c.ID })
	switch {
	case err != nil:
		return Status{}, err
	case !connected:
		return Status{}, errcode.New(errcode.Conflict, "wait until `fairlead peer list` shows it as connected",
			"cannot reconcile with region %s: it is disconnected, so its declarations may have changed", c.Peer)
	case i < 0:
		return Status{}, errcode.New(errcode.Conflict, "list the current differences with: fairlead peer diff "+c.Peer,
			"no difference has the ID %q: it was resolved, or one of its values has changed", c.ID)
	}
	s := all[i]
	audit.Annotate(ctx, func(record *audit.Record) { describe(record, c, s.Difference) })
	if !c.KeepLocal {
		return Status{Difference: s.Difference}, adopt(ctx, editor, c, s.Difference)
	}
	all[i].KeptBy = c.Actor
	return all[i], r.storeChoices(ctx, c.Peer, all)
}

func describe(record *audit.Record, c Choice, d Difference) {
	keep := "peer"
	if c.KeepLocal {
		keep = "local"
	}
	if record.Object = c.Peer + "/" + d.Item(); d.Kind != "failover" {
		record.Service = d.Name
	}
	record.Request, _ = json.Marshal(map[string]string{ // cannot fail
		"name": c.Peer, "item": d.Item(), "local": d.Local, "peer": d.Peer, "keep": keep, "reason": c.Reason,
	})
}

// storeChoices replaces a peer's choices, which drops those whose difference no longer exists.
func (r *Reconciler) storeChoices(ctx context.Context, peer string, all []Status) error {
	_, version, _, err := records.Get(ctx, r.Store, Kind, peer)
	if err != nil {
		return err
	}
	kept := choices{}
	for _, s := range all {
		if s.KeptBy != "" {
			kept[s.ID()] = s.KeptBy
		}
	}
	var tx records.Tx
	records.Put(&tx, Kind, peer, version, kept)
	return tx.Commit(ctx, r.Store)
}

func adopt(ctx context.Context, e Editor, c Choice, d Difference) error {
	switch d.Action() {
	case Export:
		return e.Export(ctx, d.Name, c.Peer)
	case RemoveFromFailover:
		return e.EditPolicy(ctx, d.Name, func(p *policy.Policy) error {
			if p.Failover != nil {
				p.Failover.Regions = slices.DeleteFunc(p.Failover.Regions, func(r string) bool { return r == c.Peer })
				if len(p.Failover.Regions) == 0 {
					p.Failover = nil
				}
			}
			return nil
		})
	case SetPolicy:
		return e.EditPolicy(ctx, d.Name, func(p *policy.Policy) error {
			var theirs policy.Policy
			if err := json.Unmarshal([]byte(d.Peer), policyFields[d.Field](&theirs)); err != nil {
				return errcode.New(errcode.Invalid, "keep the local value", "cannot read the value of region %s: %w", c.Peer, err)
			}
			reflect.ValueOf(policyFields[d.Field](p)).Elem().Set(reflect.ValueOf(policyFields[d.Field](&theirs)).Elem())
			return nil
		})
	case Evacuate:
		return e.Evacuate(ctx, d.Name, c.Reason)
	}
	return e.Restore(ctx, d.Name)
}

var differencesDesc = prometheus.NewDesc("fairlead_peer_differences",
	"Differences from a connected peer's declarations that no operator has resolved.", []string{"peer"}, nil)

// Describe implements [prometheus.Collector].
func (r *Reconciler) Describe(ch chan<- *prometheus.Desc) { ch <- differencesDesc }

// Collect implements [prometheus.Collector].
func (r *Reconciler) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	state, _ := r.State.Get()
	for peer := range state.Peers {
		if all, connected, err := r.Diff(ctx, peer); err == nil && connected {
			open := slices.DeleteFunc(all, func(s Status) bool { return s.KeptBy != "" })
			ch <- prometheus.MustNewConstMetric(differencesDesc, prometheus.GaugeValue, float64(len(open)), peer)
		}
	}
}
