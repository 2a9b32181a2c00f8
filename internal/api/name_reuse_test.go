package api

import (
	"errors"
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	reusedName = "shop"
	reusedHost = "shop.example.com"
)

var nameSources = []string{ownership.Host, ownership.Job, ownership.Static, ownership.Lease, ownership.Orchestrator}

// nameFixture gives one name to a series of services.
type nameFixture struct {
	*fixture
	writer  *desired.Writer
	request desired.Request
}

func newNameFixture(t *testing.T) nameFixture {
	w := newFixture(t, memory.Open(memory.Options{}))
	return nameFixture{w, w.api.deps.writer, desired.Request{Service: reusedName}}
}

func (w nameFixture) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w nameFixture) create(source string) (err error) {
	template := workload.Template{Command: []string{"true"}}
	switch source {
	case ownership.Host:
		_, err = w.api.resources.services.Deploy(w.ctx, &fairleadv1.DeployRequest{
			Service: reusedName, Template: &fairleadv1.Template{Command: template.Command},
		})
	case ownership.Job:
		_, _, err = w.writer.DeployJob(w.ctx, w.request, job.Spec{Template: template})
	case ownership.Static:
		var tx records.Tx
		if err = ownership.SetSources(w.ctx, w.st, &tx, reusedName, staticSources("192.0.2.1:80")); err == nil {
			err = tx.Commit(w.ctx, w.st)
		}
	default:
		var tx records.Tx
		if err = ownership.Claim(w.ctx, w.st, &tx, reusedName, source); err == nil {
			err = tx.Commit(w.ctx, w.st)
		}
	}
	return err
}

// end frees the name as the source does when its service is deleted or, if registered, has no instances.
func (w nameFixture) end(source string) {
	if source == ownership.Static {
		var tx records.Tx
		w.must(ownership.RemoveSources(w.ctx, w.st, &tx, reusedName, ""))
		w.must(tx.Commit(w.ctx, w.st))
		return
	}
	var tx records.Tx
	tx.Add(ownership.Release(reusedName))
	if source != ownership.Lease {
		disown, err := ownership.DropPolicyOwner(w.ctx, w.st, reusedName)
		w.must(err)
		tx.Add(disown...)
		for _, kind := range []string{service.KindDesired.Name, job.KindJob.Name, policy.KindOverride.Name} {
			tx.Add(store.Write{Key: store.Key{Kind: kind, Name: reusedName}, Unconditional: true, Delete: true})
		}
	}
	w.must(tx.Commit(w.ctx, w.st))
}

func (w nameFixture) configure(failover *policy.Failover) {
	s, p := settingsStore{Records: w.st}, policy.DefaultPolicy()
	r := settingsWrite{Service: reusedName, Precondition: store.Check{Key: store.Key{Kind: "none", Name: reusedName}}}
	p.Owner, p.AllowedCallers, p.Failover = "team", []string{"service/web"}, failover
	w.must(s.SetPolicy(w.ctx, r, p, false))
	c := eligibility.DefaultContract()
	c.Ramp *= 2 // the default is not stored
	w.must(s.SetContract(w.ctx, r, c, false))
}

func (w nameFixture) expose(hosts ...string) {
	_, err := w.writer.Expose(w.ctx, w.request, policy.Exposure{HostNames: hosts})
	w.must(err)
}

// expect checks which settings the name has.
func (w nameFixture) expect(want string) {
	w.t.Helper()
	var got []string
	if owner, _ := policyOwner(w.ctx, w.st, reusedName); owner != "" {
		got = append(got, "owner")
	}
	for _, kind := range []string{policy.Kind.Name, engine.KindContract.Name, policy.KindOverride.Name, policy.KindExposure.Name} {
		if _, err := w.st.Get(w.ctx, store.Key{Kind: kind, Name: reusedName}); err == nil {
			got = append(got, kind)
		}
	}
	if _, err := w.st.Get(w.ctx, store.Key{Kind: service.KindHostName.Name, Name: reusedHost}); err == nil {
		got = append(got, "hostname")
	}
	if s := strings.Join(got, " "); s != want {
		w.t.Errorf("the name has %q, want %q", s, want)
	}
}

func (w nameFixture) expectRefusal(source, remedy string) {
	w.t.Helper()
	if err := w.create(source); !errors.Is(err, ownership.ErrTaken) || !strings.Contains(errcode.HintOf(err), remedy) {
		w.t.Errorf("creating a %s service: %v (%s), want a refusal with the remedy %q", source, err, errcode.HintOf(err), remedy)
	}
}

func TestName_SettingsDoNotPassToAnotherService(t *testing.T) {
	t.Parallel()
	for _, former := range nameSources {
		for _, next := range nameSources {
			resumes := former == ownership.Lease && next == ownership.Lease
			t.Run("policy/"+former+"/"+next, func(t *testing.T) {
				w := newNameFixture(t)
				w.must(w.create(former))
				w.configure(nil)
				w.put(policy.KindOverride.Name, reusedName, policy.OverrideRecord{})
				w.end(former)
				switch {
				case resumes:
					w.must(w.create(next))
					w.expect("owner policy contract overrides")
				case former == ownership.Lease:
					w.expectRefusal(next, "fairlead delete")
				default:
					w.must(w.create(next))
					w.expect("")
				}
			})
			if former != ownership.Lease {
				t.Run("failover/"+former+"/"+next, func(t *testing.T) {
					w := newNameFixture(t)
					w.must(w.create(former))
					w.configure(&policy.Failover{Regions: []string{"us"}})
					w.end(former)
					w.expect("policy contract")
					w.must(w.create(next))
					w.expect("")
				})
			}
			if former == ownership.Host || former == ownership.Job { // no exposure outlasts these
				continue
			}
			t.Run("exposure/"+former+"/"+next, func(t *testing.T) {
				w := newNameFixture(t)
				w.must(w.create(former))
				w.expose(reusedHost)
				w.end(former)
				w.expose(reusedHost) // editing the exposure does not free it
				w.configure(nil)
				if resumes {
					w.must(w.create(next))
					w.expect("owner policy contract exposure hostname")
					return
				}
				w.expectRefusal(next, "first")
				_, err := w.writer.Unexpose(w.ctx, w.request)
				w.must(errors.Join(err, w.create(next)))
				w.expect("")
			})
		}
	}
}

func TestName_DeployDuringDeletionGetsNoSettings(t *testing.T) {
	t.Parallel()
	w := newNameFixture(t)
	w.must(w.create(ownership.Host))
	w.configure(&policy.Failover{Regions: []string{"us"}})
	_, err := w.writer.Delete(w.ctx, w.request)
	w.must(errors.Join(err, w.create(ownership.Host)))
	w.expect("")
}

func TestName_SettingsDeclaredInAdvanceReachOnlyTheFirstService(t *testing.T) {
	t.Parallel()
	for _, first := range nameSources {
		t.Run(first, func(t *testing.T) {
			w := newNameFixture(t)
			w.configure(&policy.Failover{Regions: []string{"us"}})
			if first == ownership.Host || first == ownership.Job {
				w.must(w.create(first))
				w.expect("policy contract")
				return
			}
			w.expose(reusedHost)
			w.must(w.create(first))
			w.expect("owner policy contract exposure hostname")
			w.end(first)
			w.expectRefusal(ownership.Static, "first")
		})
	}
}

func TestDelete_RemovesWhatAnotherKindOfServiceLeft(t *testing.T) {
	t.Parallel()
	for _, source := range []string{ownership.Static, ownership.Lease, ownership.Orchestrator} {
		t.Run(source, func(t *testing.T) {
			w := newNameFixture(t)
			w.must(w.create(source))
			w.configure(nil)
			w.expose(reusedHost)
			if _, err := w.writer.Delete(w.ctx, w.request); !errcode.HasReason(err, naming.ReasonDiscovered) {
				t.Errorf("deleting a name that is in use: %v", err)
			}
			w.end(source)
			_, err := w.writer.Delete(w.ctx, w.request)
			w.must(errors.Join(err, w.create(ownership.Host)))
			w.expect("")
		})
	}
}
