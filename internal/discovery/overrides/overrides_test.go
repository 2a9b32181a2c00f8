package overrides

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// fixture has the service web, whose instances i0, i1 and so on run in the slots s0, s1 and so on. Its
// discovery never applies an override, so only the store can enforce the budget.
type fixture struct {
	store.Store
	t         *testing.T
	instances []engine.InstanceStatus
	// beforeCommit, if set, runs once before the next commit.
	beforeCommit atomic.Pointer[func()]
}

func withService(t *testing.T, instances, maxUnavailable int, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{Store: memory.Open(memory.Options{}), t: t, instances: make([]engine.InstanceStatus, instances)}
		defer f.Close()
		rev := service.Revision{Name: "web-00001", State: service.RevisionServing}
		for i := range f.instances {
			x := &f.instances[i]
			x.Instance = registry.Instance{ID: fmt.Sprint("i", i), Slot: fmt.Sprint("s", i), Revision: rev.Name, Source: registry.Host}
			x.Verdict, x.Rule = view.Eligible, eligibility.Serving
			rev.Slots = append(rev.Slots, service.Slot{ID: x.Slot})
		}
		f.put(service.KindRevision.Name, rev.Name, rev)
		f.put(service.KindDesired.Name, "web", service.Desired{Instances: instances})
		f.put(service.KindCatalog.Name, "web", service.Catalog{Traffic: []service.TrafficShare{{Revision: rev.Name, Percent: 100}}})
		f.setBudget(maxUnavailable)
		test(f)
	})
}

func (f *fixture) setBudget(maxUnavailable int) {
	p := policy.DefaultPolicy()
	p.DisruptionBudget = policy.Budget{MaxUnavailable: &maxUnavailable}
	f.put(policy.Kind.Name, "web", p)
}

func (f *fixture) put(kindName, name string, value any) {
	var tx records.Tx
	records.Overwrite(&tx, kind.Of[any]{Name: kindName}, name, value)
	if err := tx.Commit(f.t.Context(), f.Store); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) Apply(ctx context.Context, tx store.Transaction) (store.Result, error) {
	if hook := f.beforeCommit.Swap(nil); hook != nil {
		(*hook)()
	}
	time.Sleep(time.Millisecond) // lets concurrent requests read the same versions
	return f.Store.Apply(ctx, tx)
}

func (f *fixture) InstanceStatuses(string) ([]engine.InstanceStatus, bool) { return f.instances, true }
func (f *fixture) OverridesChanged()                                       {}

func (f *fixture) Snapshot(_ context.Context, name string) (*service.Snapshot, *service.ClusterState, error) {
	return &service.Snapshot{
		Service: name, Desired: doc(f, service.KindDesired, name), Catalog: doc(f, service.KindCatalog, name),
		Revisions: []service.Doc[service.Revision]{doc(f, service.KindRevision, "web-00001")},
	}, &service.ClusterState{Observer: service.ReportsOnly{}}, nil
}

func doc[T any](f *fixture, k kind.Of[T], name string) service.Doc[T] {
	value, version, _, err := records.Get(f.t.Context(), f, k, name)
	if err != nil {
		f.t.Error(err)
	}
	return service.Doc[T]{Value: value, Version: version}
}

// run executes "ACTOR add|exceed|approve|remove INSTANCE" on a new Manager, as a new leader would. It
// returns ok, pending, or the error's reason or code.
func (f *fixture) run(command string) string {
	words, m, ctx := strings.Fields(command), New(f, f, f), f.t.Context()
	var result *pb.AddOverrideResponse
	var err error
	switch actor, verb, instance := words[0], words[1], words[2]; verb {
	case "approve":
		_, err = m.ApproveOverride(as(ctx, actor), &pb.ApproveOverrideRequest{Service: "web", Override: instance})
	case "remove":
		_, err = m.RemoveOverride(as(ctx, actor), &pb.RemoveOverrideRequest{Service: "web", Override: instance})
	default:
		result, err = m.AddOverride(as(ctx, actor), request(instance, verb == "exceed"))
	}
	return resultLabel(result.GetOverride().GetPending(), err)
}

func (f *fixture) want(command, want string) {
	f.t.Helper()
	if got := f.run(command); got != want {
		f.t.Fatalf("%s: %s, want %s", command, got, want)
	}
}

func TestAdd_ConcurrentRequestsStayWithinBudget(t *testing.T) {
	for _, budget := range []int{1, 7} {
		withService(t, 20, budget, func(f *fixture) {
			var granted atomic.Int32
			var wg sync.WaitGroup
			for i := range 20 {
				wg.Go(func() {
					if got := f.run(fmt.Sprintf("user%d add i%[1]d", i)); got == "ok" {
						granted.Add(1)
					} else if got != ReasonBudgetExceeded {
						t.Errorf("request %d: %s", i, got)
					}
				})
			}
			if wg.Wait(); int(granted.Load()) != budget {
				t.Errorf("granted %d overrides with a budget of %d", granted.Load(), budget)
			}
		})
	}
}

func TestAdd_RechecksChangesBeforeItsCommit(t *testing.T) {
	for name, change := range map[string]func(*fixture){
		"lower budget": func(f *fixture) { f.setBudget(0) },
		"exclusive drain": func(f *fixture) {
			rev := doc(f, service.KindRevision, "web-00001").Value
			rev.Slots[2].ID = "replacement"
			f.put(service.KindRevision.Name, rev.Name, rev)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, 3, 1, func(f *fixture) {
				f.beforeCommit.Store(new(func() { change(f) }))
				f.want("ann add i0", ReasonBudgetExceeded)
			})
		})
	}
}

func TestApprove_NeedsAnotherUser(t *testing.T) {
	withService(t, 4, 1, func(f *fixture) {
		f.want("ann exceed i0", "ok") // fits the budget
		f.want("ann exceed i1", "pending")
		f.want("ann approve i1", ReasonSelfApproval)
		time.Sleep(policy.ApprovalTimeout)
		f.want("bob approve i1", "not_found")
		f.want("ann exceed i1", "pending")
		time.Sleep(time.Minute)
		f.want("bob approve s1", "ok")
		f.want("bob approve s1", "not_found")
		_, err := New(f, f, f).AddOverride(as(t.Context(), "ann"), request("i1", false))
		if e, ok := errors.AsType[*errcode.Error](err); !ok || e.Reason != ReasonBudgetExceeded || e.Details["unavailable"] != "2" {
			t.Errorf("extending the approved override: %v; want a refusal with 2 unavailable instances", err)
		}
		f.want("ann exceed i1", "pending")
		time.Sleep(time.Hour - time.Second)
		r, _, _, _ := records.Get(t.Context(), f, policy.KindOverride, "web")
		if got := r.Current(time.Now()); len(got) != 1 || got[0].Describe("web").Details["approved_by"] != "bob" {
			t.Errorf("overrides = %v, want only the approved one, for an hour from its approval", got)
		}
		time.Sleep(time.Second)
		f.want("ann add i2", "ok")
	})
}

func TestAdd_RateLimitIsStored(t *testing.T) {
	withService(t, 3, 1, func(f *fixture) {
		for range policy.OverrideRateLimit {
			f.want("ann add i0", "ok")
			f.want("ann remove i0", "ok")
		}
		f.want("ann add i0", ReasonRateLimited)
		f.want("bob add i0", "ok")
		f.want("ann remove s0", "ok")
		time.Sleep(policy.OverrideRateWindow)
		f.want("ann add i0", "ok")
	})
}

func TestAdd_WorksForEverySource(t *testing.T) {
	for _, source := range []registry.Source{registry.Host, registry.Orchestrator, registry.Lease, registry.Static} {
		withService(t, 3, 1, func(f *fixture) {
			for i := range f.instances {
				if x := &f.instances[i]; source != registry.Host {
					x.Source, x.Slot, x.Address, x.Scope = source, "", fmt.Sprint("10.0.0.1:", i), "east/web"
				}
				if source == registry.Orchestrator {
					f.instances[i].Name = fmt.Sprint("shop/pod-", i)
				}
			}
			f.instances[2].Verdict = view.Ineligible
			_, err := New(f, f, f).AddOverride(as(t.Context(), "ann"), request("i0", false))
			got, _ := errors.AsType[*errcode.Error](errcode.FromConnect(errcode.ToConnect(err)))
			if d := got.Details; got.Reason != ReasonBudgetExceeded || d["unavailable"] != "1" || d["instances"] != "3" || d["max_unavailable"] != "1" {
				t.Errorf("%s: error = %+v, want the budget's numbers", source, *got)
			}
			f.want("ann add i2", "ok")
			f.instances[2].ID = "restarted"
			f.want("ann remove restarted", "ok")
		})
	}
}

func TestAdd_DNSNameCoversItsAddresses(t *testing.T) {
	withService(t, 4, 1, func(f *fixture) {
		for i := range f.instances {
			x := &f.instances[i]
			x.Source, x.Slot, x.Address = registry.Static, "", fmt.Sprintf("https://10.0.0.%d/v1", i)
			x.Metadata = view.Metadata{HostName: []string{"a.example", "b.example"}[i/2]}.Encode()
		}
		f.want("ann add a.example:443", ReasonBudgetExceeded)
		f.setBudget(2)
		f.want("ann add https://a.example/v1", "ok")
		f.want("ann add 10.0.0.2:443", ReasonBudgetExceeded)
		f.setBudget(4)
		f.want("ann add b.example:443", ReasonLastInstance)
		f.want("bob add 10.0.0.2:443", "ok")
		f.want("bob remove a.example:443", "ok")
		if got := doc(f, policy.KindOverride, "web").Value.Overrides; len(got) != 1 || got[0].Target != "10.0.0.2:443" {
			t.Errorf("overrides = %+v, want only that of the address", got)
		}
	})
}

func TestAdd_RejectsBadInput(t *testing.T) {
	withService(t, 3, 3, func(f *fixture) {
		f.instances[1].Terminating, f.instances[1].Slot = true, "leaving"
		f.instances[2].Revision, f.instances[2].Slot = "web-00002", "deploying"
		for _, r := range []*pb.AddOverrideRequest{
			{Instance: "i0", Reason: "x"},
			{Instance: "i0", Reason: "x", Duration: durationpb.New(25 * time.Hour)},
			{Instance: "i0", Reason: " ", Duration: durationpb.New(time.Hour)},
			{Instance: "i0", Reason: strings.Repeat("x", 501), Duration: durationpb.New(time.Hour)},
			{Instance: "", Reason: "x", Duration: durationpb.New(time.Hour)},
			{Instance: "i1", Reason: "x", Duration: durationpb.New(time.Hour)},
			{Instance: "i2", Reason: "x", Duration: durationpb.New(time.Hour)},
			{Instance: "i3", Reason: "x", Duration: durationpb.New(time.Hour)},
		} {
			r.Service, r.ExceedBudget = "web", true
			if _, err := New(f, f, f).AddOverride(t.Context(), r); !errors.Is(err, errcode.Invalid) && !errors.Is(err, errcode.NotFound) {
				t.Errorf("%+v: error = %v", r, err)
			}
		}
		if doc(f, policy.KindOverride, "web").Exists() {
			t.Error("a rejected request was stored")
		}
	})
}

// as returns the context of a call by the named user.
func as(ctx context.Context, name string) context.Context {
	return identity.ContextWithPeer(ctx, identity.Peer{ID: identity.ID{Name: name}})
}

func request(instance string, exceedBudget bool) *pb.AddOverrideRequest {
	return &pb.AddOverrideRequest{Service: "web", Instance: instance, Duration: durationpb.New(time.Hour), Reason: "bad disk", ExceedBudget: exceedBudget}
}

func TestBudget_CountsEachAddressOnce(t *testing.T) {
	c := &change{observing: true}
	for _, source := range []string{"old", "new"} {
		for _, pod := range []string{"a", "b", "c"} {
			var s engine.InstanceStatus
			s.Instance = registry.Instance{ID: source + pod, Name: pod, Address: pod + ":80", Source: registry.Orchestrator, Scope: source + "/web"}
			s.Duplicate = source == "old"
			c.instances = append(c.instances, s)
		}
	}
	for name, want := range map[string]string{"a": "new/a", "a:80": "new/a", "old/a": "old/a"} {
		target, _, err := c.findTarget(name)
		states := c.targetStates(target)
		if _, counted := states[want]; err != nil || target != want || !counted || len(states) != 3 {
			t.Errorf("%s: the target is %q among %v, error %v; want %s among three", name, target, states, err, want)
		}
	}
}
